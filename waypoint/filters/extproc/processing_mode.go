package extproc

import (
	"errors"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// An httpDirection selects the request or the response.
type httpDirection uint8

const (
	dirRequest httpDirection = iota
	dirResponse
)

// A processingMode selects the parts of the request and of the response that
// are sent to the processor. It is indexed by direction.
type processingMode [2]httpMessageSendModes

// An httpMessageSendModes specifies whether and how the headers, body and
// trailers are sent to the external processor, for either the HTTP request or
// the HTTP response.
type httpMessageSendModes struct {
	sendHeaders, sendTrailers bool
	bodyMode                  extprocv3.ProcessingMode_BodySendMode
}

// isDuplex reports whether the body mode is FULL_DUPLEX_STREAMED, in which the
// processor returns the body at its own pace.
func (m httpMessageSendModes) isDuplex() bool {
	return m.bodyMode == extprocv3.ProcessingMode_FULL_DUPLEX_STREAMED
}

func (m httpMessageSendModes) isStreamed() bool {
	return m.bodyMode == extprocv3.ProcessingMode_STREAMED || m.isDuplex()
}

// sendsNothing reports whether no part of the message is sent to the processor.
func (m httpMessageSendModes) sendsNothing() bool {
	return !m.sendHeaders && !m.sendTrailers && m.bodyMode == extprocv3.ProcessingMode_NONE
}

func (m processingMode) isProcessingDisabled() bool {
	return m[dirRequest].sendsNothing() && m[dirResponse].sendsNothing()
}

func (m processingMode) sendsOnlyHeaders() bool {
	for _, p := range m {
		p.sendHeaders = false
		if !p.sendsNothing() {
			return false
		}
	}
	return true
}

// newProcessingMode converts and validates a configured mode. By default,
// headers are sent and trailers are not.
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
		p := m[s]
		switch {
		case p.bodyMode == extprocv3.ProcessingMode_GRPC:
			return errors.New(names[0] + ": GRPC is not supported")
		case p.isDuplex() && !p.sendTrailers:
			return errors.New(names[1] + ": must be SEND with FULL_DUPLEX_STREAMED")
		}
	}
	return nil
}

// withOverride returns m with the processor's mode override c applied. Header
// and trailer modes that c leaves at DEFAULT keep their configured values.
func (m processingMode) withOverride(c *extprocv3.ProcessingMode) processingMode {
	for s, requested := range [...][2]extprocv3.ProcessingMode_HeaderSendMode{
		{c.GetRequestHeaderMode(), c.GetRequestTrailerMode()}, {c.GetResponseHeaderMode(), c.GetResponseTrailerMode()},
	} {
		if requested[0] != extprocv3.ProcessingMode_DEFAULT {
			m[s].sendHeaders = requested[0] == extprocv3.ProcessingMode_SEND
		}
		if requested[1] != extprocv3.ProcessingMode_DEFAULT {
			m[s].sendTrailers = requested[1] == extprocv3.ProcessingMode_SEND
		}
	}
	m[dirRequest].bodyMode = c.GetRequestBodyMode()
	m[dirResponse].bodyMode = c.GetResponseBodyMode()
	return m
}

// allowsMode reports whether the external processor may switch to the
// processing mode m with mode_override. The mode must be valid, and must be in
// allowed_override_modes unless that list is empty. The comparison ignores
// request_header_mode, because the request headers have already been sent.
func (f *httpFilter) allowsMode(m processingMode) bool {
	if m.validate() != nil {
		return false
	}
	m[dirRequest].sendHeaders = false
	for _, a := range f.allowedModes {
		a[dirRequest].sendHeaders = false
		if a == m {
			return true
		}
	}
	return len(f.allowedModes) == 0
}
