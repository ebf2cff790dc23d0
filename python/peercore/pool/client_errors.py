"""Stand-ins for aiohttp's exception classes, with the same names and the same hierarchy.

The exceptions in `errors` derive from aiohttp's, but aiohttp is optional. Without it, they derive from these classes.
"""

from __future__ import annotations

import ssl


class ClientError(Exception):
    """Base of what goes wrong with a request."""


class ClientConnectionError(ClientError):
    """The connection failed."""


class ClientOSError(ClientConnectionError, OSError):
    """The operating system reported an error."""


class ClientConnectorError(ClientOSError):
    """Connecting failed."""


class ClientConnectorDNSError(ClientConnectorError):
    """The host's name has no address."""


class ClientProxyConnectionError(ClientConnectorError):
    """Connecting to the proxy failed."""


class ClientSSLError(ClientConnectorError):
    """TLS failed."""


class ClientConnectorSSLError(ClientSSLError, ssl.SSLError):
    """The two sides did not agree on TLS."""


class ClientConnectorCertificateError(ClientSSLError, ssl.CertificateError):
    """The certificate is not trusted."""


class ServerConnectionError(ClientConnectionError):
    """The server ended the connection, or did not respond."""


class ServerDisconnectedError(ServerConnectionError):
    """The server ended the connection."""


class ServerTimeoutError(ServerConnectionError, TimeoutError):
    """The server took too long."""


class ConnectionTimeoutError(ServerTimeoutError):
    """Connecting took too long."""


class SocketTimeoutError(ServerTimeoutError):
    """The peer was silent for too long."""


class ClientPayloadError(ClientError):
    """The response's body is incomplete, or does not match its head."""


class ClientResponseError(ClientError):
    """The response says that the request failed."""


class ClientHttpProxyError(ClientResponseError):
    """The proxy refused to open a tunnel."""


class ContentTypeError(ClientResponseError):
    """The body is not of the expected type."""


class TooManyRedirects(ClientResponseError):
    """Redirects went on for too long."""


class InvalidURL(ClientError, ValueError):
    """A URL is invalid."""


class InvalidUrlClientError(InvalidURL):
    """The URL of a request is invalid."""


class InvalidUrlRedirectClientError(InvalidUrlClientError):
    """The URL of a redirect is invalid."""


class NonHttpUrlRedirectClientError(ClientError):
    """The URL of a redirect has a scheme other than http and https."""
