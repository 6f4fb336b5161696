"""Plays the same seeded operations on Celery with Redis and with ddq, and compares the losses.

`plan` draws the operations, `player` applies them to workers of `application`, all processes write
one `journal`, and `oracle` judges the journals.
"""
