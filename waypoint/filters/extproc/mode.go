package extproc

import (
	"errors"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// side is one of the two messages.
type direction uint8

const (
	dirRequest direction = iota
	dirResponse
)

// mode is which parts of the two messages the service sees.
type processingMode [2]messageMode

// parts of one message.
type messageMode struct {
	headers, trailers bool
	body              extprocv3.ProcessingMode_BodySendMode
}

// duplex tells whether the service gives the body back at its own pace.
func (p messageMode) isDuplex() bool { return p.body == extprocv3.ProcessingMode_FULL_DUPLEX_STREAMED }

func (p messageMode) isStreamed() bool {
	return p.body == extprocv3.ProcessingMode_STREAMED || p.isDuplex()
}

// nothing tells whether the service sees nothing of the message.
func (p messageMode) sendsNothing() bool {
	return !p.headers && !p.trailers && p.body == extprocv3.ProcessingMode_NONE
}

func (m processingMode) sendsNothing() bool {
	return m[dirRequest].sendsNothing() && m[dirResponse].sendsNothing()
}

func (m processingMode) sendsOnlyHeaders() bool {
	for _, p := range m {
		if p.headers = false; !p.sendsNothing() {
			return false
		}
	}
	return true
}

// newMode reads a configured mode: heads are sent by default, trailers are not.
func newProcessingMode(c *extprocv3.ProcessingMode) (processingMode, error) {
	m := processingMode{
		{
			c.GetRequestHeaderMode() != extprocv3.ProcessingMode_SKIP,
			c.GetRequestTrailerMode() == extprocv3.ProcessingMode_SEND, c.GetRequestBodyMode(),
		},
		{
			c.GetResponseHeaderMode() != extprocv3.ProcessingMode_SKIP,
			c.GetResponseTrailerMode() == extprocv3.ProcessingMode_SEND, c.GetResponseBodyMode(),
		},
	}
	return m, m.validate()
}

func (m processingMode) validate() error {
	for s, names := range [...][2]string{
		{"request_body_mode", "request_trailer_mode"}, {"response_body_mode", "response_trailer_mode"},
	} {
		switch p := m[s]; {
		case p.body == extprocv3.ProcessingMode_GRPC:
			return errors.New(names[0] + ": GRPC is not supported")
		case p.isDuplex() && !p.trailers:
			return errors.New(names[1] + ": must be SEND with FULL_DUPLEX_STREAMED")
		}
	}
	return nil
}

// override is the mode that a service asks for in its answer to a head: a head or trailers of which it says nothing stay as they are configured.
func (m processingMode) withOverride(c *extprocv3.ProcessingMode) processingMode {
	for s, requested := range [...][2]extprocv3.ProcessingMode_HeaderSendMode{
		{c.GetRequestHeaderMode(), c.GetRequestTrailerMode()}, {c.GetResponseHeaderMode(), c.GetResponseTrailerMode()},
	} {
		if requested[0] != extprocv3.ProcessingMode_DEFAULT {
			m[s].headers = requested[0] == extprocv3.ProcessingMode_SEND
		}
		if requested[1] != extprocv3.ProcessingMode_DEFAULT {
			m[s].trailers = requested[1] == extprocv3.ProcessingMode_SEND
		}
	}
	m[dirRequest].body, m[dirResponse].body = c.GetRequestBodyMode(), c.GetResponseBodyMode()
	return m
}

// allows tells whether a service may ask for the mode. The request's head is over by then.
func (f *httpFilter) allowsMode(m processingMode) bool {
	if m.validate() != nil {
		return false
	}
	m[dirRequest].headers = false
	for _, a := range f.allowedModes {
		if a[dirRequest].headers = false; a == m {
			return true
		}
	}
	return len(f.allowedModes) == 0
}
