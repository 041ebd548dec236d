"""Coupons, and the credits that they give."""

from django.db import models


class Coupon(models.Model):
    code = models.TextField()
    used = models.BooleanField(default=False)


class Credit(models.Model):
    owner = models.TextField()
