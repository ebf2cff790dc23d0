from django.db import models


class Product(models.Model):
    name = models.SlugField(primary_key=True)
    cents = models.PositiveIntegerField()


class Order(models.Model):
    id = models.SlugField(primary_key=True)
    product = models.SlugField()
    quantity = models.PositiveSmallIntegerField()
    state = models.TextField(default="placed")


class Booking(models.Model):
    order = models.OneToOneField(Order, models.PROTECT, primary_key=True)
    cents = models.PositiveBigIntegerField()
