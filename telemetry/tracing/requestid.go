package tracing

import (
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	uuidv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/request_id/uuid/v3"
)

// A Reason is the tracing decision for a request: either the reason that it is
// traced, or [NotTraced].
type Reason uint8

// These are the values of [Reason]. Each is encoded in a request ID as one
// hexadecimal digit.
const (
	NotTraced     Reason = iota // '4'
	Sampled                     // '9'
	ServiceForced               // 'a': x-envoy-force-trace
	ClientForced                // 'b': x-client-trace-id
)

const (
	uuidLength            = 36
	traceReasonDigitIndex = 14 // the UUID's version digit: "xxxxxxxx-xxxx-4xxx-…"
)

var samplingChar = [...]byte{NotTraced: '4', Sampled: '9', ServiceForced: 'a', ClientForced: 'b'}

// rngPool holds the random number generators for request IDs, about one per
// CPU. They are ChaCha8 generators seeded from crypto/rand.
//
// A request ID must not be predictable from other IDs. ChaCha8 guarantees that,
// because its state cannot be derived from its output, nor past output from its
// state (see C2SP chacha8rand). Reading crypto/rand directly would cost ten
// times as much, which is a tenth of a request's CPU budget.
var rngPool = sync.Pool{New: func() any {
	var seed [32]byte
	_, _ = crand.Read(seed[:]) // crypto/rand never fails
	return rand.NewChaCha8(seed)
}}

var requestIDPool = newIDPool(uuidLength, generateRequestIDs)

// NewRequestID returns a random UUID (RFC 9562, version 4) for the x-request-id
// header.
func NewRequestID() string { return requestIDPool.nextID() }

func generateRequestIDs(g *rand.ChaCha8) string {
	var text [idsPerBatch * uuidLength]byte
	for i := range idsPerBatch {
		var digits [32]byte
		putHex64(digits[:16], g.Uint64()&^0xf000|0x4000)           // version 4
		putHex64(digits[16:], g.Uint64()<<2>>2|0x8000000000000000) // the RFC 9562 variant
		s := text[i*uuidLength:][:uuidLength]
		copy(s[0:8], digits[0:8])
		copy(s[9:13], digits[8:12])
		copy(s[14:18], digits[12:16])
		copy(s[19:23], digits[16:20])
		copy(s[24:36], digits[20:32])
		s[8] = '-'
		s[13] = '-'
		s[18] = '-'
		s[23] = '-'
	}
	return string(text[:])
}

// RequestIDConfig holds the settings of
// HttpConnectionManager.request_id_extension for UUID request IDs. Obtain one
// from [DefaultRequestID] or [CompileRequestID].
type RequestIDConfig struct {
	// PackReason, if true, encodes the tracing decision in the request ID and
	// trusts a decision that the ID already contains.
	PackReason bool
	// UseForSampling, if true, derives the random number for sampling from the
	// request ID, so that all proxies on a request's path make the same
	// decision. If it is false, the ID is left unchanged, and every request is
	// sampled unless it belongs to an unsampled trace.
	UseForSampling bool
}

// DefaultRequestID is the configuration that Envoy uses if request_id_extension
// is not set.
var DefaultRequestID = RequestIDConfig{PackReason: true, UseForSampling: true}

// CompileRequestID converts request_id_extension to a RequestIDConfig. It
// returns [DefaultRequestID] if e is nil, and an error if the extension is not
// a valid UuidRequestIdConfig.
func CompileRequestID(e *hcmv3.RequestIDExtension) (RequestIDConfig, error) {
	out := DefaultRequestID
	config := e.GetTypedConfig()
	if config == nil {
		return out, nil
	}
	c := &uuidv3.UuidRequestIdConfig{}
	if !config.MessageIs(c) {
		return out, fmt.Errorf("request_id_extension: type %s is not supported; use UuidRequestIdConfig",
			config.GetTypeUrl())
	}
	if err := config.UnmarshalTo(c); err != nil {
		return out, fmt.Errorf("request_id_extension: %w", err)
	}
	if v := c.GetPackTraceReason(); v != nil {
		out.PackReason = v.GetValue()
	}
	if v := c.GetUseRequestIdForTraceSampling(); v != nil {
		out.UseForSampling = v.GetValue()
	}
	return out, nil
}

// ReasonOf returns the tracing decision encoded in a request ID. It returns
// [NotTraced] if id does not have the length of a UUID.
func ReasonOf(id string) Reason {
	if len(id) != uuidLength {
		return NotTraced
	}
	for r := Sampled; r <= ClientForced; r++ {
		if id[traceReasonDigitIndex] == samplingChar[r] {
			return r
		}
	}
	return NotTraced
}

// WithReason returns id with the tracing decision r encoded in it. It returns
// id unchanged if id does not have the length of a UUID.
func WithReason(id string, r Reason) string {
	if len(id) != uuidLength || id[traceReasonDigitIndex] == samplingChar[r] {
		return id
	}
	return id[:traceReasonDigitIndex] + string(samplingChar[r]) + id[traceReasonDigitIndex+1:]
}

// hexDigitValues maps each hexadecimal digit to its value, and every other byte
// to -1.
var hexDigitValues = func() (t [256]int8) {
	for i := range t {
		t[i] = -1
	}
	for v, c := range "0123456789abcdef" {
		t[c] = int8(v)
	}
	for v, c := range "ABCDEF" {
		t[c] = int8(v + 10)
	}
	return t
}()

// samplingBucketForRequestID derives a number from 0 to 9999 from a request ID,
// for comparison with the sampling rates. ok is false if id does not start with
// eight hexadecimal digits.
func samplingBucketForRequestID(id string) (n uint64, ok bool) {
	if len(id) < 8 {
		return 0, false
	}
	for _, c := range []byte(id[:8]) {
		v := hexDigitValues[c]
		if v < 0 {
			return 0, false
		}
		n = n<<4 | uint64(v)
	}
	return n % 10000, true
}
