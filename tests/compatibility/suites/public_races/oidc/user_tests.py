"""Exchange an authorization code once, and call the view directly, as the project's own tests do."""

from django.contrib.auth.models import User
from django.test import RequestFactory, TestCase
from oidc_provider.lib.utils.token import create_code
from oidc_provider.models import Client
from oidc_provider.views import TokenView

CALLBACK = "http://example.com/"


class TokenTests(TestCase):
    def test_exchange(self):
        client = Client.objects.create(
            client_id="app", client_secret="secret", _redirect_uris=CALLBACK, jwt_alg="HS256"
        )
        code = create_code(User.objects.create(username="ann"), client, ["email"], nonce="", is_authentication=False)
        code.save()
        form = {"client_id": "app", "client_secret": "secret", "redirect_uri": CALLBACK, "code": code.code}
        request = RequestFactory().post("/token", {"grant_type": "authorization_code", **form})
        self.assertEqual(TokenView.as_view()(request).status_code, 200)
