from django.urls import path

from shop import views

urlpatterns = [
    path("products", views.products),
    path("orders", views.place_order),
    path("orders/<slug:id>", views.show_order),
]
