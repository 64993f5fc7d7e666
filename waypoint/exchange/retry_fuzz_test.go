package exchange

import (
	"math"
	"math/big"
	"regexp"
	"testing"
	"time"
)

// FuzzGRPCTimeout verifies that parseGRPCTimeout accepts exactly the syntax
// that gRPC defines, and saturates instead of overflowing. The header is
// controlled by the client.
func FuzzGRPCTimeout(f *testing.F) {
	for _, s := range []string{"1S", "99999999H", "0n", "10", "+5S", "123456789S", "1s", "-1S", ""} {
		f.Add(s)
	}
	form := regexp.MustCompile(`^[0-9]{1,8}[HMSmun]$`)
	units := map[byte]time.Duration{
		'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': 1,
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, ok := parseGRPCTimeout(s)
		if ok != form.MatchString(s) {
			t.Fatalf("parseGRPCTimeout(%q) = %v, %v, want ok = %v", s, got, ok, !ok)
		}
		if !ok {
			return
		}
		want, _ := new(big.Int).SetString(s[:len(s)-1], 10)
		want.Mul(want, big.NewInt(int64(units[s[len(s)-1]])))
		if !want.IsInt64() {
			want.SetInt64(math.MaxInt64)
		}
		if int64(got) != want.Int64() {
			t.Errorf("%q is %v, want %v", s, got, want)
		}
	})
}
