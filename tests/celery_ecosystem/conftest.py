from tests.celery_broker.conftest import ddq_address, route, site

__all__ = ["ddq_address", "route", "site"]
