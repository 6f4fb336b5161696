"""The console: pages for operators in a browser. It is an ordinary client of the gRPC API.

Each page is made with the token of the person who looks at it, so that the server decides what may
be seen and done, as for every other client. docs/adr/052 has the reasons.
"""
