"""Sends a client's calls. An enqueue passes through these modules, from top to bottom.

    order       waits for this client's earlier calls on the same task
    call        the retry loop, and the copies of an overdue request; start reading here
    batch       puts the attempts of concurrent calls into one request
    connection  waits for a connection, and replaces it if it is silent or has lost the store
    stream      sends the request on a shared stream, or as a unary call
    channel     one gRPC channel, and the servers that it may connect to

These modules decide what a failure means.

    status      converts a gRPC status to the Failure of one attempt
    methods     lists the RPCs, and the errors that stay true after an unconfirmed attempt
    outcome     combines the failures of all attempts into the caller's error
    clock       estimates the store's time, by which a request expires
"""
