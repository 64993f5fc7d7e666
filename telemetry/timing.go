package telemetry

import "time"

// A RelativeTime is the time of an event in a request or connection, relative
// to Record.Start. It is stored as the offset plus one nanosecond, so that the
// zero value means unknown.
type RelativeTime time.Duration

// At returns the RelativeTime that is d after Record.Start.
func At(d time.Duration) RelativeTime { return RelativeTime(max(d, 0) + 1) }

// Before returns the timestamp of an event that happened the duration d before
// the request started (Record.Start). The result is always negative, so it is
// never confused with the zero value, which means unknown.
func Before(d time.Duration) RelativeTime {
	return min(atRequestStart-RelativeTime(d), -1)
}

// SinceStart returns the time from Record.Start to t. The result is absent if t
// is unknown or precedes the start.
func (t RelativeTime) SinceStart() Millis { return t.After(atRequestStart) }

// Offset returns the time from Record.Start to t. It is negative if t precedes
// the start.
func (t RelativeTime) Offset() time.Duration {
	return time.Duration(t - atRequestStart)
}

// After returns t minus since, the time that elapsed between two events of a
// request. The result is absent if either time is unknown or if the difference
// would be negative.
func (t RelativeTime) After(since RelativeTime) Millis {
	if t == 0 || since == 0 || t < since {
		return Millis{}
	}
	return MillisOf(time.Duration(t - since))
}

// Timing holds the timestamps of the events in a request or connection,
// relative to Record.Start. Record.Start itself is the arrival of the client's
// first byte. If a request was retried, the upstream timestamps are those of
// the last attempt.
//
// The field comments give each event's name in parentheses, such as DS_RX_END.
// Use those names in the access log operator %COMMON_DURATION(from:to)%. The
// name of Record.Start is DS_RX_BEG.
type Timing struct {
	// TunnelStart (TUNNEL_BEG) is when the CONNECT request of the enclosing
	// tunnel arrived. It is set only for the first request in a tunnel, because
	// the time before a later request is just client idle time.
	TunnelStart RelativeTime
	// PolicyStart (POLICY_BEG) is when the first access control filter started,
	// and PolicyEnd (POLICY_END) is when the last one finished. They are set
	// only if Record.Wanted includes [WantPolicyTime].
	PolicyStart, PolicyEnd RelativeTime
	// DownstreamLastRx (DS_RX_END) is when the last byte of the request was
	// received.
	DownstreamLastRx RelativeTime
	// PoolWait (POOL_BEG) is when the request began to wait for an upstream
	// connection. PoolReady (POOL_END) is when it obtained one.
	PoolWait, PoolReady RelativeTime
	// ConnectStart (US_CX_BEG) and ConnectEnd (US_CX_END) are when the upstream
	// connection attempt started and completed. They are set only if the
	// connection was opened for this request, whereas Envoy repeats them for
	// every request on a connection.
	//
	// Connecting covers all hops, including TLS. HandshakeEnd (US_HS_END)
	// therefore equals ConnectEnd. It is set only if the endpoint itself uses
	// TLS.
	ConnectStart, ConnectEnd, HandshakeEnd RelativeTime
	// SessionEnd (DS_CX_END) is when a TCP session ended.
	SessionEnd RelativeTime
	// UpstreamFirstTx (US_TX_BEG) and UpstreamLastTx (US_TX_END) are when the
	// first and the last byte were sent to the endpoint.
	UpstreamFirstTx, UpstreamLastTx RelativeTime
	// UpstreamFirstRx (US_RX_BEG), UpstreamFirstBody (US_RX_BODY_BEG) and
	// UpstreamLastRx (US_RX_END) are when the first byte, the first body byte
	// and the last byte of the response were received from the endpoint.
	UpstreamFirstRx, UpstreamFirstBody, UpstreamLastRx RelativeTime
	// DownstreamFirstTx (DS_TX_BEG) and DownstreamLastTx (DS_TX_END) are when
	// the first and the last byte of the response were sent to the client.
	DownstreamFirstTx, DownstreamLastTx RelativeTime
}

// atRequestStart is Record.Start expressed as a RelativeTime.
const atRequestStart RelativeTime = 1

// A Hop is a named time interval in the processing of a request, such as the
// time spent connecting to the endpoint. It is not a network hop. [Record.Hops]
// returns the intervals of a request.
type Hop struct {
	Name     string
	From, To RelativeTime
}

// Took returns the duration of the phase.
func (h Hop) Took() time.Duration { return time.Duration(h.To - h.From) }

// Hops calls yield for each phase of the request whose start and end are known,
// until yield returns false. The phases are, in order: tunnel_wait, policy,
// pool_wait, connect, first_byte (from the first byte sent upstream to the
// first byte of the response) and body (receiving the rest of the response).
func (r *Record) Hops(yield func(Hop) bool) {
	t := &r.Timing
	pooled := t.PoolReady
	if t.ConnectStart != 0 {
		pooled = t.ConnectStart
	}
	for _, h := range [...]Hop{
		{"tunnel_wait", t.TunnelStart, atRequestStart}, {"policy", t.PolicyStart, t.PolicyEnd},
		{"pool_wait", t.PoolWait, pooled},
		{"connect", t.ConnectStart, t.ConnectEnd}, {"first_byte", t.UpstreamFirstTx, t.UpstreamFirstRx},
		{"body", t.UpstreamFirstRx, t.UpstreamLastRx},
	} {
		if _, known := h.To.After(h.From).Get(); known && !yield(h) {
			return
		}
	}
}

// requestTimingEvents lists the request events, such as DS_RX_BEG, between
// which the access log operator %COMMON_DURATION% can measure. Some of the
// names are specific to gowaypoint. Envoy accepts those too, because it treats
// an unknown name as a time point that a filter may set.
var requestTimingEvents = []struct {
	name string
	get  func(*Timing) RelativeTime
}{
	{"DS_RX_BEG", func(*Timing) RelativeTime { return atRequestStart }},
	{"DS_RX_END", func(t *Timing) RelativeTime { return t.DownstreamLastRx }},
	{"US_CX_BEG", func(t *Timing) RelativeTime { return t.ConnectStart }},
	{"US_CX_END", func(t *Timing) RelativeTime { return t.ConnectEnd }},
	{"US_HS_END", func(t *Timing) RelativeTime { return t.HandshakeEnd }},
	{"US_TX_BEG", func(t *Timing) RelativeTime { return t.UpstreamFirstTx }},
	{"US_TX_END", func(t *Timing) RelativeTime { return t.UpstreamLastTx }},
	{"US_RX_BEG", func(t *Timing) RelativeTime { return t.UpstreamFirstRx }},
	{"US_RX_BODY_BEG", func(t *Timing) RelativeTime { return t.UpstreamFirstBody }},
	{"US_RX_END", func(t *Timing) RelativeTime { return t.UpstreamLastRx }},
	{"DS_TX_BEG", func(t *Timing) RelativeTime { return t.DownstreamFirstTx }},
	{"DS_TX_END", func(t *Timing) RelativeTime { return t.DownstreamLastTx }},
	// Known only for TCP.
	{"DS_CX_BEG", func(t *Timing) RelativeTime { return min(t.SessionEnd, atRequestStart) }},
	{"DS_CX_END", func(t *Timing) RelativeTime { return t.SessionEnd }},
	{"TUNNEL_BEG", func(t *Timing) RelativeTime { return t.TunnelStart }},
	{"POLICY_BEG", func(t *Timing) RelativeTime { return t.PolicyStart }},
	{"POLICY_END", func(t *Timing) RelativeTime { return t.PolicyEnd }},
	{"POOL_BEG", func(t *Timing) RelativeTime { return t.PoolWait }},
	{"POOL_END", func(t *Timing) RelativeTime { return t.PoolReady }},
}

// MomentGetter returns an accessor for the time point with the given
// %COMMON_DURATION% name, such as "US_TX_BEG". It is meant to be called once,
// when a format is compiled. ok is false if there is no such time point.
func MomentGetter(name string) (get func(*Timing) RelativeTime, ok bool) {
	for _, m := range requestTimingEvents {
		if m.name == name {
			return m.get, true
		}
	}
	return nil, false
}

// PoolReady returns how long the request waited for an upstream connection
// (%UPSTREAM_CONNECTION_POOL_READY_DURATION%).
func (r *Record) PoolReady() Millis { return r.Timing.PoolReady.After(r.Timing.PoolWait) }

// BackendLatency returns the time from the first byte sent to the endpoint to
// the last byte received from it.
func (r *Record) BackendLatency() Millis {
	return r.Timing.UpstreamLastRx.After(r.Timing.UpstreamFirstTx)
}
