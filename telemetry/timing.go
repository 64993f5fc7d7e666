package telemetry

import "time"

// Moment is a point in the life of an exchange: the time since Record.Start, plus one nanosecond, so that the zero value is not
// known.
type Moment time.Duration

// At is the moment d after the start.
func At(d time.Duration) Moment { return Moment(max(d, 0) + 1) }

// Before is the moment d before the start.
func Before(d time.Duration) Moment { return min(startMoment-Moment(d), -1) }

// SinceStart is how long after the start the moment was; absent if it is not known.
func (m Moment) SinceStart() Millis { return m.After(startMoment) }

// Offset is the time from the start to m, negative for what was before.
func (m Moment) Offset() time.Duration { return time.Duration(m - startMoment) }

// After is how long after the moment since m was; absent if either is not known, or they are in the wrong order.
func (m Moment) After(since Moment) Millis {
	if m == 0 || since == 0 || m < since {
		return Millis{}
	}
	return Took(time.Duration(m - since))
}

// Timing are the moments of an exchange. Names in parentheses are those of Envoy's %COMMON_DURATION(from:to)%; the first byte
// received from the client (DS_RX_BEG) is Record.Start. What is retried has the moments of the last attempt.
type Timing struct {
	// TunnelStart (TUNNEL_BEG) is when the CONNECT came whose tunnel the exchange is in. It is that of a tunnel's first exchange;
	// before later ones the client just had nothing to ask.
	TunnelStart Moment
	// PolicyStart (POLICY_BEG) and PolicyEnd (POLICY_END) enclose the filters that decide who may pass, from the first to the end of
	// the last. Known only if WantPolicyTime was wanted.
	PolicyStart, PolicyEnd Moment
	// DownstreamLastRx is the last byte of the request (DS_RX_END).
	DownstreamLastRx Moment
	// PoolWait (POOL_BEG) is when the request began to wait for a connection, PoolReady (POOL_END) when it had one.
	PoolWait, PoolReady Moment
	// ConnectStart (US_CX_BEG) and ConnectEnd (US_CX_END) are those of a connection that was made for this very exchange; Envoy
	// repeats them for all exchanges of a connection. Connecting goes through all hops, TLS included, so HandshakeEnd (US_HS_END), which
	// is known if the endpoint itself speaks TLS, is the same moment as ConnectEnd.
	ConnectStart, ConnectEnd, HandshakeEnd Moment
	// SessionEnd (DS_CX_END) is the end of a TCP session.
	SessionEnd Moment
	// UpstreamFirstTx (US_TX_BEG) and UpstreamLastTx (US_TX_END) are the first and the last byte sent to the endpoint.
	UpstreamFirstTx, UpstreamLastTx Moment
	// UpstreamFirstRx (US_RX_BEG), UpstreamFirstBody (US_RX_BODY_BEG) and UpstreamLastRx (US_RX_END) are what came back.
	UpstreamFirstRx, UpstreamFirstBody, UpstreamLastRx Moment
	// DownstreamFirstTx (DS_TX_BEG) and DownstreamLastTx (DS_TX_END) are the answer's first and last byte to the client.
	DownstreamFirstTx, DownstreamLastTx Moment
}

// begin is Record.Start as a Moment.
const startMoment Moment = 1

// Hop is a part of an exchange's time.
type Hop struct {
	Name     string
	From, To Moment
}

// Took is how long it took.
func (h Hop) Took() time.Duration { return time.Duration(h.To - h.From) }

// Hops calls yield with the parts of the exchange's time that are known, one after the other, until it returns false: tunnel_wait,
// policy, pool_wait, connect, first_byte (from the first byte of the request to the endpoint until its answer), body (of the answer).
func (r *Record) Hops(yield func(Hop) bool) {
	t := &r.Timing
	pooled := t.PoolReady
	if t.ConnectStart != 0 {
		pooled = t.ConnectStart
	}
	for _, h := range [...]Hop{
		{"tunnel_wait", t.TunnelStart, startMoment}, {"policy", t.PolicyStart, t.PolicyEnd},
		{"pool_wait", t.PoolWait, pooled},
		{"connect", t.ConnectStart, t.ConnectEnd}, {"first_byte", t.UpstreamFirstTx, t.UpstreamFirstRx},
		{"body", t.UpstreamFirstRx, t.UpstreamLastRx},
	} {
		if _, known := h.To.After(h.From).Get(); known && !yield(h) {
			return
		}
	}
}

// moments are Envoy's names, and those of ours that it lacks: Envoy takes other names for moments that filters may set.
var namedMoments = []struct {
	name string
	get  func(*Timing) Moment
}{
	{"DS_RX_BEG", func(*Timing) Moment { return startMoment }},
	{"DS_RX_END", func(t *Timing) Moment { return t.DownstreamLastRx }},
	{"US_CX_BEG", func(t *Timing) Moment { return t.ConnectStart }},
	{"US_CX_END", func(t *Timing) Moment { return t.ConnectEnd }},
	{"US_HS_END", func(t *Timing) Moment { return t.HandshakeEnd }},
	{"US_TX_BEG", func(t *Timing) Moment { return t.UpstreamFirstTx }},
	{"US_TX_END", func(t *Timing) Moment { return t.UpstreamLastTx }},
	{"US_RX_BEG", func(t *Timing) Moment { return t.UpstreamFirstRx }},
	{"US_RX_BODY_BEG", func(t *Timing) Moment { return t.UpstreamFirstBody }},
	{"US_RX_END", func(t *Timing) Moment { return t.UpstreamLastRx }},
	{"DS_TX_BEG", func(t *Timing) Moment { return t.DownstreamFirstTx }},
	{"DS_TX_END", func(t *Timing) Moment { return t.DownstreamLastTx }},
	{"DS_CX_BEG", func(t *Timing) Moment { return min(t.SessionEnd, startMoment) }}, // of TCP alone
	{"DS_CX_END", func(t *Timing) Moment { return t.SessionEnd }},
	{"TUNNEL_BEG", func(t *Timing) Moment { return t.TunnelStart }},
	{"POLICY_BEG", func(t *Timing) Moment { return t.PolicyStart }},
	{"POLICY_END", func(t *Timing) Moment { return t.PolicyEnd }},
	{"POOL_BEG", func(t *Timing) Moment { return t.PoolWait }},
	{"POOL_END", func(t *Timing) Moment { return t.PoolReady }},
}

// MomentGetter finds a moment by its name, once, when a format is compiled.
func MomentGetter(name string) (get func(*Timing) Moment, ok bool) {
	for _, m := range namedMoments {
		if m.name == name {
			return m.get, true
		}
	}
	return nil, false
}

// PoolReady is how long the request waited for a connection (%UPSTREAM_CONNECTION_POOL_READY_DURATION%).
func (r *Record) PoolReady() Millis { return r.Timing.PoolReady.After(r.Timing.PoolWait) }

// BackendLatency is from the first byte sent to the endpoint to the last one received from it.
func (r *Record) BackendLatency() Millis {
	return r.Timing.UpstreamLastRx.After(r.Timing.UpstreamFirstTx)
}
