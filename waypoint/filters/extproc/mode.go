package extproc

import (
	"errors"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// side is one of the two messages.
type side uint8

const (
	ofRequest side = iota
	ofAnswer
)

// mode is which parts of the two messages the service sees.
type mode [2]parts

// parts of one message.
type parts struct {
	head, trailers bool
	body           extprocv3.ProcessingMode_BodySendMode
}

// duplex tells whether the service gives the body back at its own pace.
func (p parts) duplex() bool { return p.body == extprocv3.ProcessingMode_FULL_DUPLEX_STREAMED }

func (p parts) streamed() bool { return p.body == extprocv3.ProcessingMode_STREAMED || p.duplex() }

// nothing tells whether the service sees nothing of the message.
func (p parts) nothing() bool {
	return !p.head && !p.trailers && p.body == extprocv3.ProcessingMode_NONE
}

func (m mode) nothing() bool { return m[ofRequest].nothing() && m[ofAnswer].nothing() }

func (m mode) headsOnly() bool {
	for _, p := range m {
		if p.head = false; !p.nothing() {
			return false
		}
	}
	return true
}

// newMode reads a configured mode: heads are sent by default, trailers are not.
func newMode(c *extprocv3.ProcessingMode) (mode, error) {
	m := mode{
		{c.GetRequestHeaderMode() != extprocv3.ProcessingMode_SKIP, c.GetRequestTrailerMode() == extprocv3.ProcessingMode_SEND, c.GetRequestBodyMode()},
		{c.GetResponseHeaderMode() != extprocv3.ProcessingMode_SKIP, c.GetResponseTrailerMode() == extprocv3.ProcessingMode_SEND, c.GetResponseBodyMode()},
	}
	return m, m.check()
}

func (m mode) check() error {
	for s, names := range [...][2]string{{"request_body_mode", "request_trailer_mode"}, {"response_body_mode", "response_trailer_mode"}} {
		switch p := m[s]; {
		case p.body == extprocv3.ProcessingMode_GRPC:
			return errors.New(names[0] + ": GRPC is not supported")
		case p.duplex() && !p.trailers:
			return errors.New(names[1] + ": must be SEND with FULL_DUPLEX_STREAMED")
		}
	}
	return nil
}

// override is the mode that a service asks for in its answer to a head: a head or trailers of which it says nothing stay as they are configured.
func (m mode) override(c *extprocv3.ProcessingMode) mode {
	for s, asked := range [...][2]extprocv3.ProcessingMode_HeaderSendMode{
		{c.GetRequestHeaderMode(), c.GetRequestTrailerMode()}, {c.GetResponseHeaderMode(), c.GetResponseTrailerMode()},
	} {
		if asked[0] != extprocv3.ProcessingMode_DEFAULT {
			m[s].head = asked[0] == extprocv3.ProcessingMode_SEND
		}
		if asked[1] != extprocv3.ProcessingMode_DEFAULT {
			m[s].trailers = asked[1] == extprocv3.ProcessingMode_SEND
		}
	}
	m[ofRequest].body, m[ofAnswer].body = c.GetRequestBodyMode(), c.GetResponseBodyMode()
	return m
}

// allows tells whether a service may ask for the mode. The request's head is over by then.
func (f *httpFilter) allows(m mode) bool {
	if m.check() != nil {
		return false
	}
	m[ofRequest].head = false
	for _, a := range f.allowed {
		if a[ofRequest].head = false; a == m {
			return true
		}
	}
	return len(f.allowed) == 0
}
