"""Random SQLAlchemy programs, and a Flask application in which each has databases of its own."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import orm

DATABASES = ("main", "archive")
TABLES = ("orders", "note")
SCHEMA = """
CREATE TABLE orders (id INTEGER PRIMARY KEY, status TEXT);
CREATE TABLE note (id INTEGER PRIMARY KEY, status TEXT, order_id INTEGER);
INSERT INTO orders VALUES (1, 'paid'), (2, 'paid'), (3, 'paid');
"""
OWN_SESSIONS = ("second", "archive", "bound")
OWN_STEPS = (
    *("set", "set", "merge", "merge", "commit", "commit", "add", "append", "delete", "update"),
    *("text", "flush", "rollback", "close", "expire", "expunge", "read", "savepoint", "release"),
    *("undo", "helper", "committing_helper", "audit"),
)
IMPORTS_STEPS = (
    "set",
    "set",
    "add",
    "append",
    "delete",
    "update",
    "text",
    "flush",
    "expire",
    "read",
)


def own_program(random):
    """Return steps that use only sessions which the program opens."""
    # A few kinds of step in each program meet more often than all kinds would.
    names, other = random.sample(OWN_STEPS, k=random.randint(2, 6)), random.choice(OWN_SESSIONS)
    choices = [("db", "set"), *((where, name) for where in ("db", other) for name in names)]
    choices += [(random.choice(OWN_SESSIONS), name) for name in ("merge", "commit")]
    steps = [(*random.choice(choices), random.randint(1, 2)) for _ in range(random.randint(1, 8))]
    steps = [("db", "set", 1)] * random.randint(0, 1) + steps
    return steps + [("db", "commit", 1)] * (random.random() < 0.8)


def imports_program(random):
    """Return steps that also use the session, and the rows, that the import keeps."""
    others = [("db", name) for name in ("read", "commit", "merge", "note", "set", "text")]
    others = random.sample([*others, ("import", "commit"), ("import", "rollback")], k=3)
    choices = [("import", name) for name in IMPORTS_STEPS] + others
    steps = [(*random.choice(choices), random.randint(1, 2)) for _ in range(random.randint(1, 5))]
    return steps + [("db", "commit", 1)] * (random.random() < 0.8)


class Shop:
    """The application. Its connections go to the databases that ``use`` has selected."""

    def __init__(self, folder):
        self.folder, self.name, self.web = folder, None, Flask("shop")
        self.web.config["SQLALCHEMY_BINDS"] = {
            None if each == "main" else each: {
                "url": "sqlite:///unused",
                "poolclass": sa.NullPool,
                "creator": lambda each=each: self.connect(each),
            }
            for each in DATABASES
        }
        self.web.instance_path = str(folder)
        self.db = db = SQLAlchemy(self.web)

        class Note(db.Model):
            id = db.Column(db.Integer, primary_key=True)
            status = db.Column(db.Text)
            order_id = db.Column(db.ForeignKey("orders.id"))

        class Order(db.Model):
            __tablename__ = "orders"
            id = db.Column(db.Integer, primary_key=True)
            status = db.Column(db.Text)
            notes = db.relationship(Note)

        self.order, self.note = Order, Note

    def connect(self, database):
        path = self.folder / f"{self.name}-{database}"
        is_new = not path.exists()
        # Without a timeout, a lock fails both runs of a program at the same step.
        connection = sqlite3.connect(path, timeout=0, check_same_thread=False)
        connection.executescript("PRAGMA synchronous = OFF;" + SCHEMA * is_new)
        return connection

    def use(self, name):
        self.name = name

    def contents(self):
        found = []
        for each in DATABASES:
            with closing(self.connect(each)) as connection:
                found += [connection.execute(f"SELECT * FROM {t}").fetchall() for t in TABLES]  # noqa: S608
        return found


class Run:
    """One run of a program. It keeps every session and row, so no collection changes its result."""

    def __init__(self, shop, name, steps):
        self.shop, self.name, self.steps = shop, name, steps
        self.sessions, self.rows, self.kept, self.last = {}, {}, [], None

    def import_(self):
        """Keep a session with rows, as a module does."""
        self.shop.use(self.name)
        self.sessions["import"] = self.shop.db.session.session_factory()
        self.kept = [self.row("import", each) for each in (1, 2, 3)]

    def __call__(self):
        self.shop.use(self.name)
        for at, (where, step, key) in enumerate(self.steps):
            given = SimpleNamespace(where=where, key=key, value=f"step {at}")
            getattr(self, f"_{step}")(self.session(where), given)

    def close(self):
        for each in reversed(self.sessions.values()):
            each.close()

    def session(self, where):
        db = self.shop.db
        if where not in self.sessions:
            self.sessions[where] = {
                "db": db.session,
                "second": db.session.session_factory,
                "archive": lambda: orm.Session(db.engines["archive"]),
                "bound": self._joined,
            }[where]()
        return self.sessions[where]

    def row(self, where, key):
        if (where, key) not in self.rows:
            self.rows[where, key] = self.session(where).get(self.shop.order, key)
        return self.rows[where, key]

    def _joined(self):
        """Return a session in db.session's transaction, from the same factory."""
        connection = self.session("db").connection()
        session = self.shop.db.session.session_factory()
        session.get_bind = lambda *_, **__: connection
        return session

    def _set(self, _, given):
        self.last = self.row(given.where, given.key)
        self.last.status = given.value

    def _merge(self, session, given):
        self.kept.append(session.merge(self.last or self.row(given.where, given.key)))

    def _add(self, session, given):
        session.add(self.shop.order(status=given.value))

    def _note(self, session, given):
        session.add(self.shop.note(status=given.value))

    def _append(self, _, given):
        self.row(given.where, given.key).notes.append(self.shop.note(status=given.value))

    def _delete(self, session, given):
        if not sa.inspect(row := self.row(given.where, 3)).was_deleted:
            session.delete(row)

    def _update(self, session, given):
        session.query(self.shop.order).filter_by(id=given.key).update({"status": given.value})

    def _text(self, session, given):
        session.execute(sa.text("INSERT INTO note (status) VALUES (:value)"), vars(given))

    def _read(self, session, _):
        session.query(self.shop.order).count()

    def _expire(self, session, given):
        session.expire(self.row(given.where, given.key))

    def _expunge(self, session, given):
        session.expunge(self.row(given.where, given.key))

    def _flush(self, session, _):
        session.flush()

    def _commit(self, session, _):
        session.commit()

    def _rollback(self, session, _):
        session.rollback()

    def _close(self, session, given):
        session.close()
        self.rows = {key: row for key, row in self.rows.items() if key[0] != given.where}

    def _savepoint(self, session, _):
        session.begin_nested()

    def _release(self, session, _):
        (session.get_nested_transaction() or session.begin_nested()).commit()

    def _undo(self, session, _):
        (session.get_nested_transaction() or session.begin_nested()).rollback()

    def _helper(self, _, given, *, commits=False):
        row = self.last or self.row(given.where, given.key)
        with self.shop.web.app_context():
            self.shop.db.session.merge(row)
            if commits:
                self.shop.db.session.commit()

    def _committing_helper(self, session, given):
        self._helper(session, given, commits=True)

    def _audit(self, _, given):
        """Write as a listener does: in the open transaction, with a session that stays open."""
        session = self.sessions[given.value] = self._joined()
        self._note(session, given)
        session.flush()
