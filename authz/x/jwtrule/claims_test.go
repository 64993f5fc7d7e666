package jwtrule

import (
	"encoding/json"
	"fmt"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestSpaceDelimitedClaimsBecomeLists verifies that a claim named in
// space_delimited_claims, such as "x y", appears to authorization policies as
// the list [x y]. Other claims must not be split. The parsed token must stay
// unchanged, because claims are also copied from it to headers.
func TestSpaceDelimitedClaimsBecomeLists(t *testing.T) {
	claims := testutil.Must(ConvertClaims(map[string]any{"a": "x  y", "b": "z", "n": 1, "other": "x y"}))
	split := SplitClaims(claims, []string{"none", "n", "a", "b"})
	if got := fmt.Sprint(split.AsMap()); got != "map[a:[x y] b:[z] n:1 other:x y]" {
		t.Errorf("claims = %s, want map[a:[x y] b:[z] n:1 other:x y]", got)
	}
	if got := fmt.Sprint(claims.AsMap()); got != "map[a:x  y b:z n:1 other:x y]" {
		t.Errorf("cached claims = %s, want them unsplit", got)
	}
}

// TestConvertedClaimsEqualTheirJSON covers the types that JWT libraries use.
func TestConvertedClaimsEqualTheirJSON(t *testing.T) {
	type audience []string
	deep := any("leaf")
	for range 2 * maxConvertedDepth {
		deep = []any{deep}
	}
	cycle := map[string]any{}
	cycle["self"] = cycle
	for i, claim := range []any{
		nil, true, "é", "\xff", 1.5, float32(0.1), 7, int64(1234567890123456789), uint8(3), json.Number("1e3"),
		[]string{"a"}, []string{}, []string(nil), []any{1, "a", nil}, []any(nil), audience{"a"}, []byte("a"),
		map[string]any{"a": []any{map[string]any{}}}, map[string]any(nil), map[string]string{"a": "b"},
		time.Unix(0, 0), deep, math.NaN(), math.Inf(1), json.Number("x"), json.Number("1e999"), func() {}, cycle,
	} {
		claims := map[string]any{"claim": claim}
		want := &structpb.Struct{}
		text, wantErr := json.Marshal(claims)
		if wantErr == nil {
			wantErr = want.UnmarshalJSON(text)
		}
		got, err := ConvertClaims(claims)
		if (err != nil) != (wantErr != nil) {
			t.Errorf("claim %d: error = %v, want %v", i, err, wantErr)
		} else if err == nil && !proto.Equal(got, want) {
			t.Errorf("claim %d: got %v, want %v", i, got, want)
		}
	}
}
