package testutil

import (
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Any packs m into an Any. It panics if m cannot be marshaled.
func Any(m proto.Message) *anypb.Any { return Must(anypb.New(m)) }

// FromJSON decodes text into m and returns m, or stops the test.
func FromJSON[M proto.Message](t testing.TB, m M, text string) M {
	t.Helper()
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatalf("decoding %T: %v\n%s", m, err, text)
	}
	return m
}
