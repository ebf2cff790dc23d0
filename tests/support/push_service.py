"""A push service and a browser in one, on loopback. It follows RFC 8291 and 8292 without the libraries under test."""

import asyncio
import base64
import json
import os
import re
import time
from dataclasses import dataclass

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

CONTENT = b'{"peercore":"wake"}'


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


def point(data):
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), data)


class Browser:
    """The keys of one subscription."""

    def __init__(self, endpoint):
        self._key, self._auth = ec.generate_private_key(ec.SECP256R1()), os.urandom(16)
        self._public = self._key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        keys = {"p256dh": encode(self._public), "auth": encode(self._auth)}
        self.subscription = {"endpoint": endpoint, "expirationTime": None, "keys": keys}

    def decrypt(self, body):
        salt, sender, record = body[:16], body[21:86], body[86:]
        shared = self._key.exchange(ec.ECDH(), point(sender))
        secret = HKDF(SHA256(), 32, self._auth, b"WebPush: info\0" + self._public + sender).derive(shared)
        key = HKDF(SHA256(), 16, salt, b"Content-Encoding: aes128gcm\0").derive(secret)
        nonce = HKDF(SHA256(), 12, salt, b"Content-Encoding: nonce\0").derive(secret)
        return AESGCM(key).decrypt(nonce, record, None).rstrip(b"\0").removesuffix(b"\2")


@dataclass
class Push:
    at: float
    path: str
    headers: dict
    content: bytes


class PushService:
    """`pushes` are the valid requests. Each gets the next of `responses`, or else 201, once `is_responding` is set."""

    def __init__(self, tls=None):
        self._tls = tls
        self.requests, self.pushes, self.responses, self.is_responding = 0, [], [], asyncio.Event()
        self.is_responding.set()
        self._browsers = {}

    async def __aenter__(self):
        self._runner = web.ServerRunner(web.Server(self._handle, access_log=None))
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._tls).start()
        scheme = "https" if self._tls else "http"
        self.origin = f"{scheme}://127.0.0.1:{self._runner.addresses[0][1]}"
        return self

    async def __aexit__(self, *exception):
        self.is_responding.set()
        await self._runner.cleanup()

    def subscribe(self, application_server_key):
        path = f"/push/{encode(os.urandom(24))}%3A?token=a%2fb"
        browser = Browser(self.origin + path)
        self._browsers[path] = browser, application_server_key
        return browser.subscription

    async def _handle(self, request):
        self.requests += 1
        browser, key = self._browsers[request.raw_path]
        self._verify(request.headers["Authorization"], key)
        assert (request.method, request.headers["Content-Encoding"]) == ("POST", "aes128gcm")
        content = browser.decrypt(await request.read())
        self.pushes.append(Push(time.monotonic(), request.raw_path, dict(request.headers), content))
        status, headers = self.responses.pop(0) if self.responses else (201, {})
        await self.is_responding.wait()
        return web.Response(status=status, headers=headers)

    def _verify(self, authorization, key):
        signed, claims, signature = re.fullmatch(rf"vapid t=([^.]+\.([^.]+))\.([^.]+), k={key}", authorization).groups()
        halves = (int.from_bytes(each, "big") for each in (decode(signature)[:32], decode(signature)[32:]))
        point(decode(key)).verify(encode_dss_signature(*halves), signed.encode(), ec.ECDSA(SHA256()))
        claims = json.loads(decode(claims))
        assert claims["aud"] == self.origin
        assert 0 < claims["exp"] - time.time() <= 86_400
