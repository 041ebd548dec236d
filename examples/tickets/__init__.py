"""A ticket shop: fencing tokens and idempotency keys."""
