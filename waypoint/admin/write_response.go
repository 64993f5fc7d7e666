package admin

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// jsonIndent is one level of indentation in Envoy's JSON output.
const jsonIndent = " "

// marshalProtoJSON marshals m to JSON for the config dump. It uses the
// snake_case proto field names, which Kiali expects. An Any of an unknown type
// is shown as its size and hash; see [fallbackTypeResolver].
//
// If an Any of a known type is malformed, marshalProtoJSON tries again and
// treats more types as unknown. One malformed extension therefore cannot make
// the whole dump fail.
func marshalProtoJSON(m proto.Message) (b []byte, err error) {
	for _, depth := range fallbackProtoTypeAllowlists {
		b, err = protojson.MarshalOptions{
			UseProtoNames: true,
			AllowPartial:  true,
			Resolver:      fallbackTypeResolver{protoregistry.GlobalTypes, depth},
		}.Marshal(m)
		if err == nil {
			break
		}
	}
	return b, err
}

// writeResponse writes a response with the given status and content type, and
// text as its body.
func writeResponse(w http.ResponseWriter, status int, contentType, text string) {
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(status)
	_, _ = io.WriteString(w, text) // fails only if the client disconnected
}

// staticHandler returns a handler that always writes the same response.
func staticHandler(status int, contentType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { writeResponse(w, status, contentType, text) }
}

// writeProtoJSON responds with m as JSON. It includes fields with default
// values, because scripts read them, for example "state": "LIVE".
func writeProtoJSON(w http.ResponseWriter, m proto.Message) {
	b, err := protojson.MarshalOptions{
		UseProtoNames:     true,
		EmitDefaultValues: true,
		Resolver:          fallbackTypeResolver{Types: protoregistry.GlobalTypes},
	}.Marshal(m)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	var out bytes.Buffer
	_ = json.Indent(&out, b, "", jsonIndent) // protojson output is valid JSON
	writeResponse(w, http.StatusOK, contentTypeJSON, out.String()+"\n")
}

// writeJSONValue responds with v, which is not a protobuf message, as indented
// JSON.
func writeJSONValue(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", contentTypeJSON)
	out := json.NewEncoder(w)
	out.SetIndent("", jsonIndent)
	_ = out.Encode(v) // fails only if the client disconnected
}
