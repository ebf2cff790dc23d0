from django.core.management import BaseCommand

from shop.database import fresh_connections, retry_during_outage
from shop.mesh import mesh, run_until_terminated
from shop.models import Booking


@retry_during_outage()
@fresh_connections()
def book(message):
    Booking.objects.get_or_create(order_id=message.payload["order_id"], defaults={"cents": message.payload["cents"]})


class Command(BaseCommand):
    help = "Books what the workers have billed. It needs a state directory, and a ticket with the name ledger."

    def handle(self, **options):
        mesh.on("billed", book, retries=3)
        run_until_terminated()
