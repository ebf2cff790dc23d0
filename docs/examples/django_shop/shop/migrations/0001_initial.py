import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.SlugField(primary_key=True, serialize=False)),
                ("product", models.SlugField()),
                ("quantity", models.PositiveSmallIntegerField()),
                ("state", models.TextField(default="placed")),
            ],
        ),
        migrations.CreateModel(
            name="Product",
            fields=[
                ("name", models.SlugField(primary_key=True, serialize=False)),
                ("cents", models.PositiveIntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Booking",
            fields=[
                (
                    "order",
                    models.OneToOneField(
                        on_delete=django.db.models.deletion.PROTECT, primary_key=True, serialize=False, to="shop.order"
                    ),
                ),
                ("cents", models.PositiveBigIntegerField()),
            ],
        ),
    ]
