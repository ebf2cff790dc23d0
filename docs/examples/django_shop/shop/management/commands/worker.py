from django.core.management import BaseCommand

from shop.mesh import mesh, run_until_terminated
from shop.tasks import Bill, CountOrders


class Command(BaseCommand):
    help = "Bills orders, and periodically reports how many are billed."

    def handle(self, **options):
        mesh.tasks.serve(Bill, concurrency=4)
        mesh.tasks.serve(CountOrders)
        # Every worker declares the schedule. They share tasks_url, so each occurrence becomes one job.
        mesh.tasks.schedule(CountOrders("billed"), id="count-billed", every=10, timeout=60)
        run_until_terminated()
