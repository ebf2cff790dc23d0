from django.core.management import BaseCommand

from shop.mesh import mesh, run_until_terminated
from shop.tasks import Bill


class Command(BaseCommand):
    help = "Bills orders."

    def handle(self, **options):
        mesh.tasks.serve(Bill, concurrency=4)
        run_until_terminated()
