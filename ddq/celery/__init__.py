"""ddq as the broker of a Celery application; see docs/CELERY.md::

    broker_url = "ddq://127.0.0.1:50051/shop"
    broker_transport = "ddq.celery:Transport"

The variable ``CELERY_LOADER=ddq.celery:Loader`` can replace the second setting.

No Celery process loads gRPC, which does not survive a fork. A helper process owns the client.
"""

from ddq.base.extras import install_command

try:
    from kombu.transport import TRANSPORT_ALIASES

    from ddq.celery.loader import Loader
    from ddq.celery.transport import Transport
except ModuleNotFoundError as error:
    if error.name not in {"celery", "kombu"}:
        raise
    raise ModuleNotFoundError(
        f"ddq.celery needs Celery; run: {install_command('celery')}", name=error.name
    ) from None

__all__ = ["Loader", "Transport"]

TRANSPORT_ALIASES.setdefault("ddq", "ddq.celery:Transport")
