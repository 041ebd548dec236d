"""Servers for the wire protocols of other systems, one package per protocol. See docs/internals/protocols.md.

Each protocol, also that of an extension, measures its input before it parses it:

    input              what is measured                                error
    Redis              the announced lengths; the line so far          Protocol error, and a closed connection
    DynamoDB, Kinesis  Content-Length; the number of JSON values       413; ValidationException
    SQS                the same                                        413; InvalidParameterValue
    Elasticsearch      the same; each line of _bulk; a query's text    413 content_too_long_exception; too_many_clauses
    S3's XML           Content-Length; the number of tags              MaxMessageLengthExceeded; MalformedXML
    Cloud Storage      Content-Length; the number of parts             413 uploadTooLarge; 400
    Kafka              the frame, by API; the header of each batch     a closed connection; MESSAGE_TOO_LARGE
    Postgres           the startup message                             a closed connection
    the edge           the headers so far                              431
    Memcached          the line so far; the announced value            CLIENT_ERROR; SERVER_ERROR
    Bolt               the message, its nesting and sizes; the query   Request.Invalid; TransactionOutOfMemoryError
    MongoDB            the message; each command and document          a closed connection; BSONObjectTooLarge
    ZooKeeper          the frame; each announced path and list         a closed connection; BadArguments
    Cassandra          the frame                                       Invalid

An AWS request of over 2 MiB, and a Cassandra frame of over 16 KiB, is parsed in a thread.
"""
