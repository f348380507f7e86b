"""Makes keys for PyJWT, which deprecates plain secrets."""

from jwt import PyJWK
from jwt.algorithms import HMACAlgorithm


def hmac_key(secret):
    """Returns a secret as a key for HS256."""
    return PyJWK(HMACAlgorithm.to_jwk(secret, as_dict=True), "HS256")
