package extproc

import (
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// shows tells whether the service gets to see a header.
func (f *httpFilter) shouldForward(name string) bool {
	return (f.allowedHeaders.IsEmpty() || f.allowedHeaders.Match(name)) && !f.disallowedHeaders.Match(name)
}

// headers are those that the service sees, pseudo-headers among them.
func (f *httpFilter) headerMap(h callout.HeaderView) *corev3.HeaderMap {
	out := &corev3.HeaderMap{}
	h.Lines(func(name, value string) {
		if f.shouldForward(name) {
			out.Headers = append(out.Headers,
				&corev3.HeaderValue{Key: callout.SanitizeUTF8(name), RawValue: []byte(value)})
		}
	})
	return out
}

// change does what the service wants: first it removes, then it sets. whole: the service gives the whole message, and may name its method. An error means that it wants
// what cannot be.
func (f *httpFilter) applyHeaderMutation(h callout.HeaderView, m *servicev3.HeaderMutation, replacing bool) error {
	for _, name := range m.GetRemoveHeaders() {
		name = strings.ToLower(name)
		if ok, err := f.canMutate(name, true); err != nil {
			return err
		} else if !ok {
			continue
		}
		if !callout.IsValidHeader(name, "") {
			return invalidMutationError("Invalid character in remove_headers mutation.")
		}
		removable := h
		removable.AllowContentLength = true // A message without content-length is still framed correctly.
		removable.Del(name)
	}
	for _, o := range m.GetSetHeaders() {
		if o.GetHeader() == nil {
			continue
		}
		name, value := strings.ToLower(o.GetHeader().GetKey()), string(o.GetHeader().GetRawValue()) // Envoy does not look at value, either
		if value != "" && o.GetHeader().GetValue() != "" {
			return invalidMutationError("Only one of value or raw_value in the HeaderValue message should be set.")
		}
		if !replacing || name != ":method" {
			if ok, err := f.canMutate(name, false); err != nil {
				return err
			} else if !ok {
				continue
			}
		}
		if name == "host" { // in whatever message
			name = ":authority"
		}
		if got := h.Set(name, value, o.GetAppend().GetValue()); got == callout.InvalidPseudoHeader ||
			got == callout.InvalidHeader { //nolint:staticcheck // Envoy looks at nothing else
			return invalidMutationError("Invalid character in set_headers mutation.")
		}
	}
	return nil
}

// may tells whether the rules let the service change a header.
func (f *httpFilter) canMutate(name string, remove bool) (bool, error) {
	ok, err := f.mutationRules.Allow(name, remove)
	if !ok {
		f.incCounter("rejected_header_mutations")
	}
	if err != nil {
		return false, invalidMutationError("Invalid attempt to " +
			map[bool]string{true: "remove ", false: "modify "}[remove] + name)
	}
	return ok, nil
}

// changedBody is what the service puts in the place of a body that it was shown, or of a piece of it.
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

// spaceless is a text as the details of an answer have it.
func sanitizeDetails(s string) string {
	return strings.Map(func(r rune) rune {
		if r <= ' ' || r == 0x7f {
			return '_'
		}
		return r
	}, s)
}

// attributes are what the service is told of the request beside its message: CEL expressions, by their text.
type attributeSet map[string]*cel.Program

// namespace is where the service finds them, whatever the filter is called.
const attributeNamespace = "envoy.filters.http.ext_proc"

// newAttributes compiles those of both sides.
func compileAttributes(env *cel.Env, lists ...[]string) (both [2]attributeSet, notes []string, err error) {
	for s, list := range lists {
		both[s] = attributeSet{}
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

// of evaluates them. answer is the answer's head, which the record does not have yet; nil: there is none.
func (a attributeSet) evaluate(r *telemetry.Record, response *message.Head) map[string]*structpb.Struct {
	if len(a) == 0 {
		return nil
	}
	if response != nil {
		now := *r
		now.ResponseCode, now.ResponseHeaders = response.Status, response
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
