from django.db import models


class Order(models.Model):
    email = models.EmailField()
    cents = models.PositiveIntegerField()
    created_at = models.DateTimeField(auto_now_add=True)
    paid = models.BooleanField(default=False)

    # Result IDs.
    invoice_id = models.CharField(max_length=64)
    reminder_id = models.CharField(max_length=64)
