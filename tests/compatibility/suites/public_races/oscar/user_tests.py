"""Ordinary tests of a shop. Each sends its requests one after the other."""

from django.contrib.auth.models import User
from django.test import Client, TestCase
from oscar.core.loading import get_model
from oscar.test.factories import ProductClassFactory, ProductFactory, create_basket


def client_with_basket(name, products):
    user = User.objects.create_user(name, f"{name}@example.com")
    basket = create_basket(empty=True)
    basket.owner = user
    basket.save()
    for product in products:
        basket.add_product(product)
    client = Client()
    client.force_login(user)
    session = client.session
    session["checkout_data"] = {"shipping": {"method_code": "no-shipping-required"}}
    session.save()
    return client


class ShopTests(TestCase):
    def test_registration(self):
        form = {"email": "ann@example.com", "password1": "hedgehog", "password2": "hedgehog"}
        self.assertEqual(self.client.post("/accounts/register/", form).status_code, 302)

    def test_two_orders(self):
        tickets = ProductClassFactory(requires_shipping=False)
        products = ProductFactory.create_batch(2, product_class=tickets, categories=None, stockrecords__num_in_stock=9)
        for client in [client_with_basket("ann", products), client_with_basket("bob", products[::-1])]:
            client.post("/checkout/preview/", {"action": "place_order"})
        self.assertEqual(get_model("order", "Order").objects.count(), 2)
