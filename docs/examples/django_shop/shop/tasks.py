from peercore.tasks import Task
from shop.database import fresh_async_connections, fresh_connections, retry_during_outage
from shop.mesh import mesh
from shop.models import Order, Product


class Bill(Task):
    order_id: str

    @retry_during_outage()
    @fresh_connections()
    def process(self):
        order = Order.objects.get(id=self.order_id)
        cents = order.quantity * Product.objects.get(name=order.product).cents
        mesh.send("ledger", "billed", {"order_id": order.id, "cents": cents}, wait=False)
        return cents

    async def success(self, result):
        await set_state(self.order_id, "billed")

    async def failure(self, error):
        await set_state(self.order_id, "failed")


async def set_state(order_id, state):
    with retry_during_outage():
        async with fresh_async_connections():
            await Order.objects.filter(id=order_id).aupdate(state=state)


class CountOrders(Task):
    state: str

    @retry_during_outage()
    @fresh_connections()
    def process(self):
        count = Order.objects.filter(state=self.state).count()
        print(f"{self.id}: {count} orders are {self.state}", flush=True)
