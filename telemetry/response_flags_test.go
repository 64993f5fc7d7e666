package telemetry

import "testing"

// TestFlagsKeepOrder verifies that flags are printed in the order in which they
// were set, and that setting a flag twice has no effect.
func TestFlagsKeepOrder(t *testing.T) {
	flags := FlagsOf(FlagUpstreamConnectionFailure, FlagUpstreamRetryLimitExceeded, FlagUpstreamConnectionFailure)
	if got, want := flags.String(), "UF,URX"; got != want {
		t.Errorf("String() = %q, want %q", got, want)
	}
	got, want := FlagsOf(FlagUpstreamRetryLimitExceeded, FlagUpstreamConnectionFailure).String(), "URX,UF"
	if got != want {
		t.Errorf("String() = %q, want %q", got, want)
	}
	if got, want := string(flags.AppendLong(nil)), "UpstreamConnectionFailure,UpstreamRetryLimitExceeded"; got != want {
		t.Errorf("AppendLong = %q, want %q", got, want)
	}
	if got := Flags(0).String(); got != "-" {
		t.Errorf("empty set prints %q, want -", got)
	}
	if !flags.Has(FlagUpstreamRetryLimitExceeded) {
		t.Errorf("%v: Has(FlagUpstreamRetryLimitExceeded) = false, want true", flags)
	}
	if flags.Has(FlagNoRouteFound) {
		t.Errorf("%v: Has(FlagNoRouteFound) = true, want false", flags)
	}
	if flags.Has(FlagNone) {
		t.Errorf("%v: Has(FlagNone) = true, want false", flags)
	}
}

// TestFlagNames verifies that every flag has a short and a long name, and that
// ParseFlag maps the short name back to the flag.
func TestFlagNames(t *testing.T) {
	for f := FlagNone + 1; f < numFlags; f++ {
		if f.String() == "" || f.Long() == "" {
			t.Errorf("flag %d has no name", f)
		}
		if got, err := ParseFlag(f.String()); err != nil || got != f {
			t.Errorf("ParseFlag(%q) = %v, %v, want %v", f, got, err, f)
		}
	}
	if _, err := ParseFlag("XX"); err == nil {
		t.Error(`ParseFlag("XX") succeeded, want an error`)
	}
}

// TestFullFlagSetIgnoresFurtherFlags verifies that adding to a full set leaves
// its first eight flags intact.
func TestFullFlagSetIgnoresFurtherFlags(t *testing.T) {
	var flags Flags
	for f := FlagNone + 1; f <= 10; f++ {
		flags.Set(f)
	}
	for f, want := range map[Flag]bool{1: true, 8: true, 9: false} {
		if got := flags.Has(f); got != want {
			t.Errorf("full set %v: Has(%d) = %t, want %t", flags, f, got, want)
		}
	}
}

func TestPeerStringAndStructForms(t *testing.T) {
	p := &Peer{Workload: "reviews-v1", Type: "deployment", Namespace: "default", Identity: "spiffe://x"}
	if got, want := string(p.AppendText(nil)), "type=deployment,workload=reviews-v1,namespace=default"; got != want {
		t.Errorf("AppendText = %q, want %q", got, want)
	}
	get, ok := PeerFieldGetter("identity")
	if !ok || get(p) != "spiffe://x" {
		t.Error(`PeerFieldGetter("identity") did not return spiffe://x`)
	}
	if _, ok := PeerFieldGetter("nonsense"); ok {
		t.Error(`PeerFieldGetter("nonsense") = true, want false`)
	}
	if got := len(p.Struct().Fields); got != 4 {
		t.Errorf("Struct has %d fields, want 4", got)
	}
}
