package extproc

import (
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// shouldForwardHeader reports whether forward_rules allow the named header to
// be sent to the processor.
func (f *httpFilter) shouldForwardHeader(name string) bool {
	return (f.allowedHeaders.IsEmpty() || f.allowedHeaders.Match(name)) && !f.disallowedHeaders.Match(name)
}

// headerMap returns the headers of h that are sent to the processor, including
// pseudo-headers.
func (f *httpFilter) headerMap(h callout.HeaderView) *corev3.HeaderMap {
	out := &corev3.HeaderMap{}
	h.ForEachHeader(func(name, value string) {
		if f.shouldForwardHeader(name) {
			out.Headers = append(out.Headers,
				&corev3.HeaderValue{Key: callout.SanitizeUTF8(name), RawValue: []byte(value)})
		}
	})
	return out
}

// applyHeaderMutation applies the processor's mutation m to h. It removes
// headers first and then sets headers. replacing is true if the processor
// replaces the whole message, in which case it may also set :method. An error
// means that the mutation is invalid or forbidden.
func (f *httpFilter) applyHeaderMutation(h callout.HeaderView, m *servicev3.HeaderMutation, replacing bool) error {
	for _, name := range m.GetRemoveHeaders() {
		name = strings.ToLower(name)
		if ok, err := f.canMutateHeader(name, true); err != nil {
			return err
		} else if !ok {
			continue
		}
		if !callout.IsValidHeader(name, "") {
			return invalidMutationError("Invalid character in remove_headers mutation.")
		}
		removable := h
		// A message without content-length is still framed correctly.
		removable.AllowLengthChange = true
		removable.Del(name)
	}
	for _, o := range m.GetSetHeaders() {
		if o.GetHeader() == nil {
			continue
		}
		// Envoy also ignores the value field.
		name, value := strings.ToLower(o.GetHeader().GetKey()), string(o.GetHeader().GetRawValue())
		if value != "" && o.GetHeader().GetValue() != "" {
			return invalidMutationError("Only one of value or raw_value in the HeaderValue message should be set.")
		}
		if !replacing || name != ":method" {
			if ok, err := f.canMutateHeader(name, false); err != nil {
				return err
			} else if !ok {
				continue
			}
		}
		if name == "host" { // in requests and responses alike
			name = ":authority"
		}
		if got := h.Set(name, value, o.GetAppend().GetValue()); got == callout.SetHeaderInvalidPseudo ||
			got == callout.SetHeaderInvalid { //nolint:staticcheck // Envoy checks nothing else
			return invalidMutationError("Invalid character in set_headers mutation.")
		}
	}
	return nil
}

// canMutateHeader reports whether mutation_rules allow the processor to set or
// remove the named header. It returns an error if the rules treat a forbidden
// mutation as an error.
func (f *httpFilter) canMutateHeader(name string, remove bool) (bool, error) {
	ok, err := f.mutationRules.AllowsHeaderChange(name, remove)
	if !ok {
		f.incCounter("rejected_header_mutations")
	}
	if err != nil {
		if remove {
			return false, invalidMutationError("Invalid attempt to remove " + name)
		}
		return false, invalidMutationError("Invalid attempt to modify " + name)
	}
	return ok, nil
}

// mutatedBody returns the bytes with which the processor replaces a body or a
// chunk. changed is false if the original bytes are kept.
func mutatedBody(m *servicev3.BodyMutation) (body []byte, changed bool, _ error) {
	switch m := m.GetMutation().(type) {
	case *servicev3.BodyMutation_Body:
		return m.Body, true, nil
	case *servicev3.BodyMutation_ClearBody:
		return nil, m.ClearBody, nil
	case *servicev3.BodyMutation_StreamedResponse:
		return nil, false, spuriousMessageError("streamed_response requires FULL_DUPLEX_STREAMED")
	}
	return nil, false, nil
}

// sanitizeResponseCodeDetails replaces the spaces and control characters in s
// with underscores, for use as response code details.
func sanitizeResponseCodeDetails(s string) string {
	return strings.Map(func(r rune) rune {
		if r <= ' ' || r == 0x7f {
			return '_'
		}
		return r
	}, s)
}

// A celAttributePrograms holds the compiled CEL expressions, keyed by their
// source, whose values are sent to the processor with a message.
type celAttributePrograms map[string]*cel.Program

// attributeNamespace is the key under which the processor receives the
// attributes, regardless of the filter's name.
const attributeNamespace = "envoy.filters.http.ext_proc"

// compileAttributes compiles the CEL expressions in the ext_proc fields
// request_attributes and response_attributes. The caller passes the two lists
// in that order, and gets one compiled set for each. The result notes holds a
// warning for each unsupported attribute.
func compileAttributes(env *cel.Env, lists ...[]string) (both [2]celAttributePrograms, notes []string, err error) {
	for s, list := range lists {
		both[s] = celAttributePrograms{}
		for _, text := range list {
			if both[s][text], err = env.Compile(text); err != nil {
				return both, nil, err
			}
			if len(both[s][text].Unavailable()) > 0 {
				notes = append(notes, "attribute "+text+" is not supported and has no value")
			}
		}
	}
	return both, notes, nil
}

// evaluateForRequest returns the values of the attributes for the telemetry
// record r. response holds the response headers, which are not in the record
// yet. It is nil if there is no response.
func (a celAttributePrograms) evaluateForRequest(
	r *telemetry.Record, response *message.Head,
) map[string]*structpb.Struct {
	if len(a) == 0 {
		return nil
	}
	if response != nil {
		now := *r
		now.ResponseCode = response.Status
		now.ResponseHeaders = response
		r = &now
	}
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for text, p := range a {
		json, isText, ok := p.AppendJSON(nil, r)
		if !ok {
			continue
		}
		v := &structpb.Value{}
		if isText {
			v = structpb.NewStringValue(callout.SanitizeUTF8(string(json)))
		} else if protojson.Unmarshal(json, v) != nil {
			continue
		}
		s.Fields[text] = v
	}
	return map[string]*structpb.Struct{attributeNamespace: s}
}
