"""Service account tokens, signed as the Kubernetes API signs them."""

import time

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

POD = {"namespace": "shop", "pod": {"name": "orders-a", "uid": "uid-a"}, "serviceaccount": {"name": "default"}}
RSA = rsa.generate_private_key(65537, 2048)
CURVE = ec.generate_private_key(ec.SECP256R1())


def public(key, key_id):
    algorithm = jwt.algorithms.RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else jwt.algorithms.ECAlgorithm
    return {**algorithm.to_jwk(key.public_key(), as_dict=True), "kid": key_id}


def signed(key=RSA, key_id="rsa", algorithm="RS256", **claims):
    wanted = {"aud": ["raftq"], "exp": time.time() + 86_400, "kubernetes.io": POD, **claims}
    return jwt.encode({name: claim for name, claim in wanted.items() if claim}, key, algorithm, {"kid": key_id})
