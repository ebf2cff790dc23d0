import logging
from functools import wraps

from django import forms
from django.db import transaction
from django.http import Http404, JsonResponse
from django.views.decorators.http import require_GET, require_POST

from shop.database import OUTAGE_ERRORS
from shop.mesh import mesh
from shop.models import Order, Product
from shop.tasks import Bill

logger = logging.getLogger(__name__)


class OrderForm(forms.Form):
    id = forms.SlugField(max_length=50)  # The client chooses it, and so can safely repeat its request.
    product = forms.SlugField(max_length=50)
    quantity = forms.IntegerField(min_value=1, max_value=10_000)


def needs_mesh(view):
    @wraps(view)
    def wrapper(request, **arguments):
        try:
            mesh.start()
            return view(request, **arguments)
        except (OSError, *OUTAGE_ERRORS) as error:  # The hub or the database is offline.
            logger.warning("Cannot serve %s: %r", request.path, error)
            return JsonResponse({"error": "try again later"}, status=503)

    return wrapper


@require_POST
@needs_mesh
def place_order(request):
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    order, _ = Order.objects.get_or_create(id=form.cleaned_data["id"], defaults=form.cleaned_data)
    transaction.on_commit(lambda: mesh.tasks.submit(Bill(order.id), id=f"bill-{order.id}", retries=5, retry_delay=2))
    return JsonResponse({"id": order.id}, status=202)


@require_GET
@needs_mesh
def show_order(request, id):
    try:
        job = mesh.tasks.get(f"bill-{id}")
    except KeyError, ValueError:
        raise Http404 from None
    status = job.status
    return JsonResponse({"status": status, "cents": job.result() if status == "done" else None})


@require_GET
def products(request):
    return JsonResponse(dict(Product.objects.values_list("name", "cents")))
