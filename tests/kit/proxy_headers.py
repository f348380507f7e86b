"""Headers of the PROXY protocol, written from its specification."""

from ipaddress import ip_address

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
LOCAL = SIGNATURE + b"\x20\x00\x00\x00"


def v1(host: str, port: int) -> bytes:
    family, destination = ("TCP6", "2001:db8::1") if ":" in host else ("TCP4", "192.0.2.1")
    return f"PROXY {family} {host} {destination} {port} 443\r\n".encode()


def v2(host: str, port: int, tlvs: bytes = b"", command: int = 0x21) -> bytes:
    source = ip_address(host).packed
    addresses = source + bytes(len(source)) + port.to_bytes(2) + (443).to_bytes(2)
    return framed(command, 0x21 if ":" in host else 0x11, addresses + tlvs)


def framed(command: int, family: int, body: bytes) -> bytes:
    return SIGNATURE + bytes([command, family]) + len(body).to_bytes(2) + body


def tlv(kind: int, value: bytes) -> bytes:
    return bytes([kind]) + len(value).to_bytes(2) + value
