"""Compute when a recurring task is due. Nothing here reads a clock."""

import re
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY = timedelta(days=1)
_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_WEEKDAYS = {str(number): number for number in range(8)} | {
    name: number for number, name in enumerate(["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"])
}


class Interval:
    """Multiples of a period from an origin, so that all workers agree whenever they started."""

    def __init__(self, every: timedelta, origin: datetime = _EPOCH) -> None:
        if not isinstance(every, timedelta):
            raise TypeError(f"the interval every= is {every!r}; give a timedelta")
        if not timedelta(seconds=1) <= every <= timedelta(days=366):
            raise ValueError(f"the interval every= is {every}; give 1 second to 366 days")
        self._every = every
        self._origin = origin.astimezone(UTC)

    def __str__(self) -> str:
        return f"every {self._every}"

    def after(self, moment: datetime) -> datetime:
        """Return the first occurrence later than ``moment``, in UTC."""
        return self._origin + ((moment - self._origin) // self._every + 1) * self._every


class Cron:
    """A cron expression in a time zone, with the daylight-saving rules of Debian's cron.

    cronsim only matches wall-clock times here. Given a zone, it misses occurrences where clocks
    change by half an hour (Lord Howe) or at midnight (Cairo), and it misreads pytz zones.
    """

    def __init__(self, expression: str, timezone: str | tzinfo) -> None:
        if not isinstance(expression, str):
            raise TypeError(f"cron is {expression!r}; give a string such as '30 6 * * MON-FRI'")
        try:
            self._zone = timezone if isinstance(timezone, tzinfo) else ZoneInfo(timezone)
        except (KeyError, OSError, TypeError, ValueError):
            raise ValueError(
                f"timezone {timezone!r} is unknown; give a name such as 'Europe/Berlin'"
            ) from None
        self._written = expression
        fields = _ALIASES.get(expression.strip().lower(), expression).upper().split()
        try:
            # cronsim would take a sixth field as seconds.
            if len(fields) != 5:
                raise CronSimError("Wrong number of fields")
            weekdays = ",".join(map(_across_sunday, fields[4].split(",")))
            self._expression = " ".join([*fields[:4], weekdays])
            self._is_fixed_time = not any(field.startswith("*") for field in fields[:2])
            self.after(_EPOCH + 2 * _DAY)
        except (CronSimError, StopIteration) as error:
            raise ValueError(
                f"cron {expression!r}: {str(error) or 'Never matches'}; give minute, hour, "
                "day of month, month and day of week, such as '30 6 * * MON-FRI', "
                f"or one of {', '.join(_ALIASES)}"
            ) from None

    def __str__(self) -> str:
        return f"{self._written} in {self._zone}"

    def after(self, moment: datetime) -> datetime:
        """Return the first occurrence later than ``moment``, in UTC."""
        moment = moment.astimezone(UTC)
        # If the clocks are about to go back, wall-clock times that have passed come again.
        start = moment + min(self._offset(moment), self._offset(moment + _DAY))
        matches = CronSim(self._expression, start)
        later: list[datetime] = []
        while True:
            due = self._due_times(next(matches))
            later += [each for each in due if each > moment]
            if due and due[0] > moment:
                return min(later)

    def _due_times(self, wall: datetime) -> list[datetime]:
        if not self._is_fixed_time:
            return self._instants(wall)
        while not (instants := self._instants(wall)):
            wall += timedelta(minutes=1)
        return instants[:1]

    def _instants(self, wall: datetime) -> list[datetime]:
        """Return the zero to two instants at which the zone's clocks read ``wall``, in order."""
        offsets = {self._offset(wall - _DAY), self._offset(wall + _DAY)}
        return sorted(wall - each for each in offsets if self._offset(wall - each) == each)

    def _offset(self, moment: datetime) -> timedelta:
        # Conversion from UTC is the one operation on which all tzinfo classes agree.
        return moment.astimezone(self._zone).replace(tzinfo=UTC) - moment


def latest(schedule: Cron | Interval, moment: datetime) -> datetime:
    """Return the last occurrence that is not later than ``moment``."""
    span = timedelta(milliseconds=1)
    while (due := schedule.after(moment - span)) > moment:
        span *= 2
    while (following := schedule.after(due)) <= moment:
        due = following
    return due


def stamp(occurrence: datetime) -> str:
    """Return an occurrence's time in UTC as it appears in ids and payloads."""
    return occurrence.astimezone(UTC).isoformat().replace("+00:00", "Z")


def _across_sunday(term: str) -> str:
    """Rewrite a range such as SAT-SUN or FRI-MON, which cronsim rejects, as a list of days."""
    found = re.fullmatch(r"(\w+)-(\w+)(?:/([1-9][0-9]*))?", term)
    if found is None or not {found[1], found[2]} <= _WEEKDAYS.keys():
        return term
    first, last = _WEEKDAYS[found[1]], _WEEKDAYS[found[2]]
    if first <= last:
        return term
    return ",".join(str(day % 7) for day in range(first, last + 8, int(found[3] or 1)))
