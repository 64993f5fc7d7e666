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

// indent is what a level of Envoy's JSON is indented by.
const jsonIndent = " "

// toJSON renders a message in proto-JSON with the names of the protos, which Kiali reads. Messages of unknown types in Anys are
// described instead of shown ([resolver]). Where one that is known does not decode, less and less is decoded until it works: one
// broken extension must not cost the dump.
func marshalProtoJSON(m proto.Message) (b []byte, err error) {
	for _, depth := range decodeLevels {
		b, err = protojson.MarshalOptions{
			UseProtoNames: true, AllowPartial: true, Resolver: fallbackResolver{protoregistry.GlobalTypes, depth},
		}.Marshal(m)
		if err == nil {
			break
		}
	}
	return b, err
}

// say answers with a text.
func writeResponse(w http.ResponseWriter, status int, contentType, text string) {
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(status)
	_, _ = io.WriteString(w, text) // fails only if the client has gone
}

// fixed is a page that always says the same.
func staticHandler(status int, contentType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { writeResponse(w, status, contentType, text) }
}

// writeJSON answers with a message, fields with default values included, since scripts read them ("state": "LIVE").
func writeProtoJSON(w http.ResponseWriter, m proto.Message) {
	b, err := protojson.MarshalOptions{
		UseProtoNames: true, EmitDefaultValues: true, Resolver: fallbackResolver{Types: protoregistry.GlobalTypes},
	}.Marshal(m)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	var out bytes.Buffer
	_ = json.Indent(&out, b, "", jsonIndent) // what protojson wrote is JSON
	writeResponse(w, http.StatusOK, contentTypeJSON, out.String()+"\n")
}

// answerJSON answers with anything that is no message of Envoy's.
func writeJSONValue(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", contentTypeJSON)
	out := json.NewEncoder(w)
	out.SetIndent("", jsonIndent)
	_ = out.Encode(v) // fails only if the client has gone
}
