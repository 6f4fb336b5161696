from ddq.testing import ddq_address, ddq_queue

__all__ = ["ddq_address", "ddq_queue"]
