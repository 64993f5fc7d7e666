package telemetry

import "strconv"

// HeaderLines is a header block that can be iterated over, in addition to the
// lookups of [Headers]. It is a separate interface because only callers that
// need header sizes or all header names use it.
type HeaderLines interface {
	Headers
	// Lines calls yield for each header line, including pseudo-headers, until
	// yield returns false. It is a range-over-func iterator.
	Lines(yield func(name, value string) bool)
}

// HeaderSize returns the total length in bytes of all names and values in h,
// which is how Envoy measures a header block. It returns 0 if h does not
// implement [HeaderLines].
func HeaderSize(h Headers) int {
	lines, ok := h.(HeaderLines)
	if !ok {
		return 0
	}
	n := 0
	for name, value := range lines.Lines {
		n += len(name) + len(value)
	}
	return n
}

// RequestHeader returns the value of the request header with the given
// lowercase name, and reports whether the header is present. Pseudo-headers,
// host and x-request-id are read from the record's own fields first, so that
// logs agree with the metrics and the span.
func (r *Record) RequestHeader(name string) (string, bool) {
	var v string
	switch name {
	case ":method":
		v = r.Method
	case ":path":
		v = r.Path
	case ":authority", "host":
		v = r.Authority
	case ":scheme":
		v = r.Scheme
	case "x-request-id":
		v = r.RequestID
	}
	if v != "" {
		return v, true
	}
	return getHeader(r.RequestHeaders, name)
}

// FirstLine is an optional interface for implementations of [Headers]. Its
// method returns only the first value of a repeated header, instead of all
// values joined. Access log operators such as %REQ(name)% print that first
// value.
type FirstLine interface {
	First(name string) (value string, ok bool)
}

// First returns the first value of the named header in h, and reports whether
// the header is present. h may be nil.
//
// Separating the values of a repeated header requires h to have a First method
// (the [FirstLine] interface). Without it, First returns the result of h.Get,
// which may be all values joined.
func First(h Headers, name string) (string, bool) {
	if f, ok := h.(FirstLine); ok {
		return f.First(name)
	}
	return getHeader(h, name)
}

// ResponseHeader returns the value of the response header with the given
// lowercase name, and reports whether the header is present. For ":status" it
// returns the response code.
func (r *Record) ResponseHeader(name string) (string, bool) {
	if name == ":status" {
		if r.ResponseCode <= 0 || r.ResponseCode >= len(statusCodeStrings) {
			return "", false
		}
		return statusCodeStrings[r.ResponseCode], true
	}
	v, ok := getHeader(r.ResponseHeaders, name)
	if !ok && name == "x-envoy-upstream-service-time" {
		// The proxy adds this header itself, possibly only while it writes the
		// response headers.
		if d, known := r.UpstreamServiceTime.Get(); known {
			return strconv.FormatInt(d.Milliseconds(), 10), true
		}
	}
	return v, ok
}

// ResponseTrailer returns the value of the response trailer with the given
// lowercase name, and reports whether the trailer is present.
func (r *Record) ResponseTrailer(name string) (string, bool) {
	return getHeader(r.ResponseTrailers, name)
}

func getHeader(h Headers, name string) (string, bool) {
	if h == nil {
		return "", false
	}
	return h.Get(name)
}

// statusCodeStrings holds the decimal form of each HTTP status code, so that
// %RESP(:STATUS)% does not allocate.
var statusCodeStrings = func() (t [1000]string) {
	for i := range t {
		t[i] = strconv.Itoa(i)
	}
	return
}()
