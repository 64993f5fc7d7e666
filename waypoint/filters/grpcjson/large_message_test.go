package grpcjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// newTranscodedTestCall returns the gRPC-JSON transcoder's per-request state
// for a call to a test gRPC method. The transcoder converts large messages in
// parts, and the method's messages contain every kind of field that it can
// split in this way.
func newTranscodedTestCall(t testing.TB, options, query string, partSize int) *transcodedCall {
	t.Helper()
	file := ParseJSON(t, &descriptorpb.FileDescriptorProto{}, `{
		"name": "tree.proto", "package": "a", "syntax": "proto3", "dependency": ["google/protobuf/struct.proto"],
		"messageType": [{"name": "Tree", "oneofDecl": [{"name": "choice"}], "field": [
			{"name": "id", "number": 9, "type": "TYPE_INT32"},
			{"name": "long_text", "number": 1, "type": "TYPE_STRING"},
			{"name": "numbers", "number": 2, "type": "TYPE_SINT64", "label": "LABEL_REPEATED"},
			{"name": "weights", "number": 3, "type": "TYPE_FLOAT", "label": "LABEL_REPEATED"},
			{"name": "tags", "number": 4, "type": "TYPE_STRING", "label": "LABEL_REPEATED"},
			{"name": "children", "number": 5, "type": "TYPE_MESSAGE", "typeName": ".a.Tree", "label": "LABEL_REPEATED"},
			{"name": "index", "number": 6, "type": "TYPE_MESSAGE", "typeName": ".a.Tree.IndexEntry", "label": "LABEL_REPEATED"},
			{"name": "notes", "number": 7, "type": "TYPE_MESSAGE", "typeName": ".a.Tree.NotesEntry", "label": "LABEL_REPEATED"},
			{"name": "extra", "number": 8, "type": "TYPE_MESSAGE", "typeName": ".google.protobuf.Value"},
			{"name": "left", "number": 10, "type": "TYPE_MESSAGE", "typeName": ".a.Tree", "oneofIndex": 0},
			{"name": "leaf", "number": 11, "type": "TYPE_BOOL", "oneofIndex": 0}],
			"nestedType": [
				{"name": "IndexEntry", "options": {"mapEntry": true}, "field": [
					{"name": "key", "number": 1, "type": "TYPE_INT32"},
					{"name": "value", "number": 2, "type": "TYPE_MESSAGE", "typeName": ".a.Tree"}]},
				{"name": "NotesEntry", "options": {"mapEntry": true}, "field": [
					{"name": "key", "number": 1, "type": "TYPE_STRING"}, {"name": "value", "number": 2, "type": "TYPE_STRING"}]}]}],
		"service": [{"name": "Forest", "method": [{"name": "Put", "inputType": ".a.Tree", "outputType": ".a.Tree"}]}]}`)
	set, err := proto.Marshal(&descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{
		protodesc.ToFileDescriptorProto(structpb.File_google_protobuf_struct_proto), file,
	}})
	testutil.NoError(t, err)
	config := ParseJSON(t, &transcoderv3.GrpcJsonTranscoder{},
		`{"auto_mapping": true, "services": ["a.Forest"]`+options+`}`)
	config.DescriptorSet = &transcoderv3.GrpcJsonTranscoder_ProtoDescriptorBin{ProtoDescriptorBin: set}
	transcoder, err := compile(config)
	testutil.NoError(t, err)
	transcoder.largeMessageBytes = partSize
	c, _ := transcoder.matchRequest(New("POST", "/a.Forest/Put"+query).Request)
	return c
}

// A jsonGenerator produces random JSON for the message a.Tree.
type jsonGenerator struct{ *rand.Rand }

func (g jsonGenerator) join(opening, closing string, item func(i int) string) string {
	items := make([]string, g.IntN(5))
	for i := range items {
		items[i] = item(i)
	}
	return opening + strings.Join(items, " ,\n") + closing
}

func (g jsonGenerator) randomString() string {
	return `"` + strings.Repeat(`a\"],{<é\\`, g.IntN(6)) + `"`
}

func (g jsonGenerator) randomValue(depth int) string {
	kind := g.IntN(5)
	switch {
	case depth > 0 && kind < 2:
		return g.join("[", "]", func(int) string { return g.randomValue(depth - 1) })
	case depth > 0 && kind < 4:
		return g.join("{", "}", func(i int) string { return fmt.Sprintf(`"k%d" : %s`, i, g.randomValue(depth-1)) })
	}
	return []string{"null", "1.5", "true", g.randomString()}[g.IntN(4)]
}

func (g jsonGenerator) randomTree(depth int) string {
	if g.IntN(4) == 0 {
		return fmt.Sprintf(`{"id":%d,"longText":"é%d"}`, g.IntN(600)-300, g.IntN(9))
	}
	numbers := func(int) string { return fmt.Sprintf("%d,%d,-1", g.Int32()>>g.IntN(31), g.Int32()) }
	members := []string{
		fmt.Sprintf(`"id": %d`, g.IntN(3)), `"longText": ` + g.randomString(), `"unknown": ` + g.randomValue(2),
		`"extra": ` + g.randomValue(3),
		`"numbers": ` + g.join("[", "]", numbers), `"weights": ` + g.join("[", "]", numbers),
		`"tags": ` + g.join("[", "]", func(int) string { return g.randomString() }),
		`"notes": ` + g.join("{", "}", func(i int) string { return fmt.Sprintf(`"n%d": %s`, i, g.randomString()) }),
	}
	if depth > 0 {
		members = append(members,
			`"children": `+g.join("[", "]", func(int) string { return g.randomTree(depth - 1) }),
			`"index": `+g.join("{", "}", func(i int) string {
				return fmt.Sprintf(`"%d": %s`, i, g.randomTree(depth-1))
			}),
			[]string{`"left": ` + g.randomTree(depth-1), `"leaf": "true"`}[g.IntN(2)])
	}
	g.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return "{ " + strings.Join(members[:g.IntN(len(members)+1)], ", ") + " }"
}

func unlimitedReservation() *filter.MemoryReservation {
	return filter.NewReservation((*h2.MemoryBudget)(nil))
}

// TestIncrementalConversionMatchesSingleStep verifies that converting a message
// in parts gives the same result as converting it in one step.
func TestIncrementalConversionMatchesSingleStep(t *testing.T) {
	const printDefaults = `, "print_options": {"always_print_primitive_fields": true, "preserve_proto_field_names": true}`
	for seed := range uint64(150) {
		g := jsonGenerator{rand.New(rand.NewPCG(seed, 0))}
		options := []string{"", printDefaults}[g.IntN(2)]
		query := []string{"", "?id=0&tags=last", "?left.id=7&long_text=query"}[g.IntN(3)]
		whole, parts := newTranscodedTestCall(t, options, query, 1<<30),
			newTranscodedTestCall(t, options, query, 8<<g.IntN(5))
		for i := range whole.urlFieldBindings {
			fromPath := g.IntN(2) == 0
			whole.urlFieldBindings[i].fromURLPath = fromPath
			parts.urlFieldBindings[i].fromURLPath = fromPath
		}
		body := []byte(g.randomTree(2))

		var messages [2]proto.Message
		var texts [2][]byte
		var values [2]any
		for i, c := range []*transcodedCall{whole, parts} {
			frame, err := c.appendMessage(nil, body, "", true, unlimitedReservation())
			if err != nil {
				t.Fatalf("seed %d: appendMessage() failed: %v; body: %s", seed, err, body)
			}
			messages[i] = dynamicpb.NewMessage(whole.method.Input())
			if err := proto.Unmarshal(frame[frameHeaderLen:], messages[i]); err != nil {
				t.Fatalf("seed %d: Unmarshal() failed: %v", seed, err)
			}
			texts[i], _, err = c.decodeFrame(frame, unlimitedReservation())
			if err != nil || json.Unmarshal(texts[i], &values[i]) != nil {
				t.Fatalf("seed %d: decodeFrame() = %s, %v, want valid JSON", seed, texts[i], err)
			}
		}
		if !proto.Equal(messages[0], messages[1]) {
			t.Fatalf("seed %d: encoded\n%v\nwant\n%v", seed, messages[1], messages[0])
		}
		if !reflect.DeepEqual(values[0], values[1]) || len(texts[0]) != len(texts[1]) {
			t.Fatalf("seed %d: decoded\n%s\nwant\n%s", seed, texts[1], texts[0])
		}
	}
}

// FuzzLargeBody verifies that the size of a body does not change its meaning:
// converted in parts or in one step, it is rejected or yields the same message.
// A part does not see the others, so a repeated map key or very deep nesting may be
// rejected in only one way.
func FuzzLargeBody(f *testing.F) {
	for seed := range uint8(20) {
		f.Add(jsonGenerator{rand.New(rand.NewPCG(uint64(seed), 0))}.randomTree(1), seed)
	}
	for _, body := range []string{
		`{"children": [{"id": -0}, {"id": 1e2}, {"longText": "\ud800"}], "unknown": [1]}`,
		`{"id": 1, "id": 2, "left": null, "leaf": true, "extra": {"a": [null], "a": 1}}`,
		`{"index": {"1": {"id": 1}, "2": {"tags": ["a"]}, "1": {}}, "notes": {"a": "b"}}`,
		`{"notes": {"a": 123456789, "a": "b"}}`, `{"index": {"0": {"id": 1}, "-0": {}}}`, "{\"id\": 12345}\f",
		`{"children": [null, {"id": 1}], "tags": [null, "abcdefgh"], "index": {"123456": null}}`,
		`{"children": {"id": 123456}, "tags": "a single value", "leaf": "true"}`,
		`{"extra": ` + strings.Repeat("[", 120) + strings.Repeat("]", 120) + "}",
		strings.Repeat(`{"left":`, 120) + "{}" + strings.Repeat("}", 120),
	} {
		f.Add(body, uint8(0))
	}
	lenientInParts := regexp.MustCompile("duplicate map key|max recursion depth")
	c := newTranscodedTestCall(f, "", "", 0)
	f.Fuzz(func(t *testing.T, body string, partSize uint8) {
		convert := func(body string, size int) (proto.Message, error) {
			c.largeMessageBytes = size
			frame, err := c.appendMessage(nil, []byte(body), "", true, unlimitedReservation())
			if err != nil {
				return nil, err
			}
			m := dynamicpb.NewMessage(c.method.Input())
			testutil.NoError(t, proto.Unmarshal(frame[frameHeaderLen:], m))
			return m, nil
		}
		want, wantErr := convert(body, len(body))
		if wantErr != nil && lenientInParts.MatchString(wantErr.Error()) {
			return
		}
		got, err := convert(body, 8+int(partSize))
		if err != nil && wantErr == nil {
			got, err = convert(withoutRepeatedKeys(t, body), 8+int(partSize))
		}
		if !proto.Equal(got, want) {
			t.Errorf("%q: in parts = %v, %v; in one step = %v, %v", body, got, err, want, wantErr)
		}
	})
}

// withoutRepeatedKeys returns the JSON text unchanged, unless an object repeats a key.
func withoutRepeatedKeys(t *testing.T, text string) string {
	d := json.NewDecoder(strings.NewReader(strings.TrimSpace(text)))
	d.UseNumber()
	var tree any
	testutil.NoError(t, d.Decode(&tree))
	if unique := string(testutil.Must(json.Marshal(tree))); strings.Count(unique, ":") != strings.Count(text, ":") {
		return unique
	}
	return text
}

func TestInvalidLargeBodyIsRejected(t *testing.T) {
	c := newTranscodedTestCall(t, "", "", 8)
	for _, body := range []string{
		`{"id": 1, "longText": "a"`, `{"id": 1} {"id": 2}`, `{"id": "not a number"}`,
		`{"longText": "a", "long_text": "b"}`,
		`{"left": {"id": 1234567}, "leaf": true}`, `{"children": [{"id": 1}, "not a message"]}`, `["not an object"]`,
		`{"index": {"not a number": {"id": 1234567}}}`, "{\"longText\": \"\xff\"}", `{"tags": [["not a string"]]}`,
		strings.Repeat(`{"left":`, 1000) + "{}" + strings.Repeat("}", 1000),
	} {
		if _, err := c.appendMessage(nil, []byte(body), "", true, unlimitedReservation()); err == nil {
			t.Errorf("appendMessage(%.60s) succeeded, want an error", body)
		}
	}
}

// TestLargeMessageMemoryUseIsBounded verifies that converting a message of many
// small items needs only a few times its size in both directions, and fails if
// that memory is not available.
func TestLargeMessageMemoryUseIsBounded(t *testing.T) {
	c := newTranscodedTestCall(t, "", "", defaultLargeMessageBytes)
	body := []byte(`{"children":[` + strings.Repeat(`{"id":1},`, 50_000) + `{"id":1}]}`)
	memory := func(size int) *filter.MemoryReservation {
		return filter.NewReservation(h2.NewBudget(int64(2 * size)))
	}
	frame, err := c.appendMessage(nil, body, "", true, memory(5*len(body)))
	testutil.NoError(t, err)
	if text, _, err := c.decodeFrame(frame, memory(5*len(body))); err != nil || !bytes.Equal(text, body) {
		t.Errorf("decoded %d bytes, want %d; error %v", len(text), len(body), err)
	}
	if _, err := c.appendMessage(nil, body, "", true, memory(len(body))); !errors.Is(err, filter.ErrNoMemory) {
		t.Errorf("encoding without memory returned %v, want ErrNoMemory", err)
	}
	if _, _, err := c.decodeFrame(frame, memory(len(body))); !errors.Is(err, filter.ErrNoMemory) {
		t.Errorf("decoding without memory returned %v, want ErrNoMemory", err)
	}
}
