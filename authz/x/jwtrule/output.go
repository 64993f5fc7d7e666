package jwtrule

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// An Output describes the request headers that a rule fills from a token. The
// zero value fills none.
type Output struct {
	// PadPayload adds base64 padding to the payload header.
	PadPayload bool

	payloadHeader string
	claimHeaders  []ClaimHeader
	headerNames   []string
}

// A ClaimHeader is a header that holds the claim at Path.
type ClaimHeader struct {
	Name string
	Path []string
}

// SetPayloadHeader makes the named header hold the token's payload. It returns
// an error, and changes nothing, if a token must not set that header.
func (o *Output) SetPayloadHeader(name string) error {
	name, err := o.addName(name)
	if err == nil {
		o.payloadHeader = name
	}
	return err
}

// AddClaimHeader makes the named header hold the claim at path. It returns an
// error, and changes nothing, if a token must not set that header.
func (o *Output) AddClaimHeader(name string, path []string) error {
	name, err := o.addName(name)
	if err == nil {
		o.claimHeaders = append(o.claimHeaders, ClaimHeader{name, path})
	}
	return err
}

// addName adds a header to o.headerNames, and returns its name in lowercase. A
// claim must not set a header that controls message framing or names the host.
func (o *Output) addName(name string) (string, error) {
	name = strings.ToLower(name)
	isToken := name != "" && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789!#$%&'*+-.^_`|~") == ""
	if !isToken || name == "host" || httpsyntax.IsFramingHeader(name) {
		return "", fmt.Errorf("header %q cannot be set", name)
	}
	if !slices.Contains(o.headerNames, name) {
		o.headerNames = append(o.headerNames, name)
	}
	return name, nil
}

// HeaderNames returns the names of all headers that o sets, in lowercase.
func (o *Output) HeaderNames() []string { return o.headerNames }

// PayloadHeader returns the name of the header that holds the payload, or "".
func (o *Output) PayloadHeader() string { return o.payloadHeader }

// ClaimHeaders returns the headers that hold one claim each.
func (o *Output) ClaimHeaders() []ClaimHeader { return o.claimHeaders }

// Headers returns the headers for a token with the given claims and second
// segment, as alternating names and values. If a claim is not a legal header
// value, the second result is the name of the first affected header, and the
// request must be rejected.
func (o *Output) Headers(claims *structpb.Struct, encodedPayload string) (list []string, invalid string) {
	if o.payloadHeader != "" {
		if o.PadPayload {
			encodedPayload += strings.Repeat("=", (4-len(encodedPayload)%4)%4)
		}
		list = append(list, o.payloadHeader, encodedPayload)
	}
	for _, c := range o.claimHeaders {
		s := claimHeaderValue(claimAt(claims, c.Path))
		switch {
		case s == "":
			continue
		case strings.ContainsFunc(s, isControlChar): // a line break would inject a header
			invalid = cmp.Or(invalid, c.Name)
		default:
			list = append(list, c.Name, s)
		}
	}
	return list, invalid
}

// claimAt returns the nested claim at path, or nil if there is none.
func claimAt(claims *structpb.Struct, path []string) (v *structpb.Value) {
	for _, key := range path {
		v = claims.GetFields()[key]
		claims = v.GetStructValue()
	}
	return v
}

func isControlChar(r rune) bool { return (r < ' ' && r != '\t') || r == 0x7f }

// claimHeaderValue formats the claim v as a header value. Objects and lists are
// encoded as JSON in base64. It returns "" for a missing or null claim.
func claimHeaderValue(v *structpb.Value) string {
	switch v := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		return v.StringValue
	case *structpb.Value_BoolValue:
		return strconv.FormatBool(v.BoolValue)
	case *structpb.Value_NumberValue:
		if n := v.NumberValue; n >= 0 && n < math.MaxUint64 && n == math.Trunc(n) {
			return strconv.FormatUint(uint64(n), 10)
		}
		return strconv.FormatFloat(v.NumberValue, 'f', 6, 64)
	case *structpb.Value_StructValue, *structpb.Value_ListValue:
	default:
		return ""
	}
	// Envoy escapes angle brackets, but not ampersands.
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v.AsInterface()); err != nil {
		return ""
	}
	text := strings.TrimSuffix(b.String(), "\n")
	text = strings.ReplaceAll(text, "<", `\u003c`)
	text = strings.ReplaceAll(text, ">", `\u003e`)
	return base64.StdEncoding.EncodeToString([]byte(text))
}
