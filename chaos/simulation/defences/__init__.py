"""Finds the defences in ddq's code, and reports those that no seed has challenged.

A *defence* is a condition that rejects, waits or fences. It has *decided* once its branch was
taken. A search in which a defence never decides cannot show that the defence works.

lua.py and python.py say which branches count, and mark them. Neither changes a message or a time
of a simulation. report.py lists the files, and reasons.py the defences that need not decide.
"""
