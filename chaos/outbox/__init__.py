"""Tests the transactional outbox by comparing an application's database with its handlers' runs.

shop/        the Django application: producers, a handler, and failpoints
database.py  starts and reads the application's database
faults.py    kills and pauses producers and relays, and kills the master
observer.py  samples the outbox and the scheduled tasks during the run
run.py       starts the processes, drains the queue, and collects the evidence
evidence.py  the input of the checker
checker.py   the rules
"""
