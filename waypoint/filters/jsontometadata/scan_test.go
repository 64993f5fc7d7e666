package jsontometadata

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
)

// FuzzScanner compares the scanner with encoding/json.
func FuzzScanner(f *testing.F) {
	for _, seed := range []string{
		`{}`, `[]`, `{"a":1,"a":[{"a":2}]}`, ` { "\u0061" : "x\"}" , "b" : { } } `, `{"a":1,}`, `[1,]`, `{"a"}`, `[}`,
		`{"a":-0.1e+5}`, `01`, `1.`, `-`, `1e`, `"\x"`, `"\u12"`, `"\u+123"`, "\"\n\"", `tru`, `nullx`, `{"a":1}{}`, `{1:2}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		s := scanner{rest: text}
		root := s.value()
		s.peek()
		valid := root != nil && len(s.rest) == 0
		if want := json.Valid(text); valid != want && (want || !s.irregular) {
			t.Fatalf("scanning %q: valid is %t, want %t", text, valid, want)
		}
		var object map[string]json.RawMessage
		if !valid || json.Unmarshal(text, &object) != nil {
			return
		}
		if got := property(root, "a"); !bytes.Equal(got, object["a"]) {
			t.Errorf("property a of %q is %q, want %q", text, got, object["a"])
		}
	})
}

func TestIrregularJSON(t *testing.T) {
	nested := func(depth int) string { return strings.Repeat("[", depth) + strings.Repeat("]", depth) }
	for text, want := range map[string]bool{
		`"é\ud83d\ude00\ufffd"`: false, `9223372036854775807`: false, `1e308`: false, nested(maxDepth): false,
		"\"\xff\"": true, `"\ud83d"`: true, `"\ude00\ud83d"`: true, `9223372036854775808`: true, `1e999`: true,
		nested(maxDepth + 1): true, `{"x":NaN}`: true, `[Infinity,-Infinity]`: true,
	} {
		s := scanner{rest: []byte(text)}
		if valid := s.value() != nil; !valid || s.irregular != want {
			t.Errorf("scanning %.30q: valid is %t and irregular is %t, want true and %t", text, valid, s.irregular, want)
		}
	}
}

func TestConvertToString(t *testing.T) {
	for text, want := range map[string]string{
		`9007199254740993`: "9007199254740993", `-0`: "0", `1.0`: "1.000000", `1e2`: "100.000000", `true`: "1",
		`"a\nb"`: "a\nb",
	} {
		if got := convert(jsonv3.JsonToMetadata_STRING, []byte(text)).GetStringValue(); got != want {
			t.Errorf("converting %s to a string: got %q, want %q", text, got, want)
		}
	}
}
