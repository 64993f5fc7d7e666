package tracing

import (
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	uuidv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/request_id/uuid/v3"
)

// Reason is why a request is traced, or that it is not.
type Reason uint8

// The reasons, as the request id tells them.
const (
	NotTraced     Reason = iota // '4'
	Sampled                     // '9'
	ServiceForced               // 'a': x-envoy-force-trace
	ClientForced                // 'b': x-client-trace-id
)

const (
	uuidLength       = 36
	reasonDigitIndex = 14 // the version digit of the UUID: "xxxxxxxx-xxxx-4xxx-…"
)

var reasonDigits = [...]byte{NotTraced: '4', Sampled: '9', ServiceForced: 'a', ClientForced: 'b'}

// randomness is ChaCha8 with a seed from crypto/rand, one generator per core. A request id must not be guessable from others,
// which this generator promises (C2SP chacha8rand: its state does not follow from its output, nor past output from its state);
// crypto/rand itself costs ten times as much, and would be a tenth of what a request may cost.
var rngPool = sync.Pool{New: func() any {
	var seed [32]byte
	_, _ = crand.Read(seed[:]) // never fails (crypto/rand)
	return rand.NewChaCha8(seed)
}}

var requestIDPool = newIDPool(uuidLength, generateRequestIDs)

// NewRequestID makes a random UUID (RFC 9562 version 4) for x-request-id.
func NewRequestID() string { return requestIDPool.nextID() }

func generateRequestIDs(g *rand.ChaCha8) string {
	var text [idsPerBatch * uuidLength]byte
	for i := range idsPerBatch {
		var digits [32]byte
		putHex64(digits[:16], g.Uint64()&^0xf000|0x4000)           // version 4
		putHex64(digits[16:], g.Uint64()<<2>>2|0x8000000000000000) // the variant of RFC 9562
		s := text[i*uuidLength:][:uuidLength]
		copy(s[0:8], digits[0:8])
		copy(s[9:13], digits[8:12])
		copy(s[14:18], digits[12:16])
		copy(s[19:23], digits[16:20])
		copy(s[24:36], digits[20:32])
		s[8], s[13], s[18], s[23] = '-', '-', '-', '-'
	}
	return string(text[:])
}

// RequestIDConfig is HttpConnectionManager.request_id_extension for UUIDs. Use [DefaultRequestID] or [CompileRequestID].
type RequestIDConfig struct {
	// PackReason writes the reason into the id, and believes the one that it has.
	PackReason bool
	// UseForSampling takes the random number for sampling from the id, so that every proxy on the way of a request decides
	// alike. Without it each request is sampled, save those of traces that are not, and the id stays as it is.
	UseForSampling bool
}

// DefaultRequestID is what Envoy does without request_id_extension.
var DefaultRequestID = RequestIDConfig{PackReason: true, UseForSampling: true}

// CompileRequestID translates request_id_extension; nil is the default.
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

// ReasonOf reads the reason from a request id; NotTraced if it is no UUID.
func ReasonOf(id string) Reason {
	if len(id) != uuidLength {
		return NotTraced
	}
	for r := Sampled; r <= ClientForced; r++ {
		if id[reasonDigitIndex] == reasonDigits[r] {
			return r
		}
	}
	return NotTraced
}

// WithReason writes the reason into a request id. An id that is no UUID, or has the reason already, is returned as it is.
func WithReason(id string, r Reason) string {
	if len(id) != uuidLength || id[reasonDigitIndex] == reasonDigits[r] {
		return id
	}
	return id[:reasonDigitIndex] + string(reasonDigits[r]) + id[reasonDigitIndex+1:]
}

// hexValues are the values of hexadecimal digits; -1: it is none.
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

// sample is the number from 0 to 9999 that a request id stands for; ok is false if its first eight characters are not hex.
func samplingValue(id string) (n uint64, ok bool) {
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
