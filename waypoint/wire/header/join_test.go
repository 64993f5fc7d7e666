package header

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// TestJoinRepeatedMatchesModel compares JoinRepeated with joining each line as
// it is added, which is what Envoy does.
func TestJoinRepeatedMatchesModel(t *testing.T) {
	joined := map[Section]string{
		RequestHeaders:   " accept pragma x-forwarded-for cache-control ",
		ResponseHeaders:  " vary etag cache-control grpc-status ",
		ResponseTrailers: " grpc-status ",
	}
	names := strings.Fields("accept pragma x-forwarded-for cache-control vary etag grpc-status cookie set-cookie link")
	r := rand.New(rand.NewPCG(1, 2))
	for range 3000 {
		section := Section(r.IntN(len(joined)))
		var got, want Fields
		for range r.IntN(12) {
			name := names[r.IntN(len(names))]
			value := []string{"", "a", "b", "c"}[r.IntN(4)]
			got.Append(name, value)
			if old, ok := want.Get(name); ok && strings.Contains(joined[section], " "+name+" ") {
				want.SetByName(name, strings.Trim(old+","+value, ","))
			} else {
				want.Append(name, value)
			}
		}
		input := got.Clone()
		got.JoinRepeated(section)
		if !slices.Equal(got.All(), want.All()) {
			t.Fatalf("section %d: %v became %v, want %v", section, input.All(), got.All(), want.All())
		}
	}
}

// TestJoinRepeatedSeesLaterLines verifies that no change to the fields makes
// JoinRepeated skip a line that was added after its last call.
func TestJoinRepeatedSeesLaterLines(t *testing.T) {
	for name, change := range map[string]func(*Fields){
		"Append":     func(f *Fields) { f.Append("user-agent", "b") },
		"AppendByID": func(f *Fields) { f.AppendByID(UserAgent, "b") },
		"DelFunc": func(f *Fields) {
			f.Append("user-agent", "b")
			f.DelFunc(func(*Field) bool { return false })
		},
		"CopyFrom": func(f *Fields) {
			other := f.Clone()
			other.Append("user-agent", "b")
			f.CopyFrom(&other)
		},
	} {
		var f Fields
		f.Append("user-agent", "a")
		f.JoinRepeated(RequestHeaders)
		change(&f)
		f.JoinRepeated(RequestHeaders)
		if got := f.Value(UserAgent); got != "a,b" {
			t.Errorf("after %s: user-agent = %q, want a,b", name, got)
		}
	}
}

func BenchmarkJoinRepeatedWithoutRepeats(b *testing.B) {
	var f Fields
	for name := range strings.FieldsSeq("user-agent accept accept-language accept-encoding cookie x-forwarded-proto x-request-id") {
		f.Append(name, "value")
	}
	b.ReportAllocs()
	for b.Loop() {
		f.joinRepeated(RequestHeaders)
	}
}
