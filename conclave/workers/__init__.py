"""Worker processes: one node on several cores. See docs/internals/adr/0020-worker-processes.md.

The main process runs consensus and owns every decision about the node. A worker answers a request itself if it safely can,
and relays it to the main process in every other case.

    in the main process                         in a worker
    pool        starts and watches workers      worker      the process, its connections and its end
    feed        publishes entries and lease     mirror      the committed state
    child       one worker's sockets and end    view        that state with keys and settings
    host        answers a worker's messages     serving     decides who answers a request, and answers reads
    validation  commits prepared writes         preparing   executes writes on the committed state
                                                recording   formats audit records
                                                runtime     the services that handlers have here
    between them
    page, ring          shared memory: the lease, and the newest entries
    briefing            keys and settings
    premises            the reads of a prepared write
    channel, messages   questions and replies
    streams, reports    uploads and downloads; metrics and log lines
    template            the process from which workers are forked
"""
