"""The one resolver and the one dialer, for the member, the proxies and the client."""
