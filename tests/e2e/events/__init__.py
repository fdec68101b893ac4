"""Events, webhooks, reports, the audit chain and traces on real nodes: the suite `events`."""
