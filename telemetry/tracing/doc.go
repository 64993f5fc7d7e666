// Package tracing creates one SERVER span per request and exports it to Zipkin
// or an OTLP collector.
//
//	provider := tracing.NewProvider(tracing.Options{…}) // one per process; shares exporters
//	tracer, unsupported, err := provider.Tracer(hcm.GetTracing(), idConfig) // one per HTTP connection manager
//
//	id, reason := tracer.Decide(headers, requestID)       // samples, and records the decision in the ID
//	span := tracer.Start(headers, reason)           // reads the caller's trace context
//	span.Inject(upstreamHeaders)                    // makes the span the backend's parent
//	span.Finish(&record, operation)                 // exports the span if it is sampled
//
// Sampling works as in Envoy. The 15th character of x-request-id holds the
// decision: 4 means not traced, 9 sampled, a forced by the service, and b
// forced by the client. A sampling decision in the caller's trace context takes
// precedence.
//
// By default, istiod sends a tracing configuration without a provider. The
// tracer then makes the sampling decision and marks the request ID, but creates
// no span and adds no headers, like Envoy without a tracer.
//
// Exporting never blocks a request, because spans are placed in a bounded
// queue. A collector that restarts receives the spans that were queued in the
// meantime. [Provider.Counts] counts the spans that do not fit in the queue,
// and those that a collector rejects or does not accept within five minutes.
package tracing
