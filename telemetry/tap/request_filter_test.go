package tap_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestFilterValidationRejectsMalformedStatusCode verifies that Check accepts
// only the spellings of a status code or class that Match understands.
func TestFilterValidationRejectsMalformedStatusCode(t *testing.T) {
	for status, valid := range map[string]bool{
		"100": true, "999": true, "1xx": true, "5XX": true, "Denied": true, "denied, 5xx": true, "403 FAILED,": true,
		"denied, 5": false,
		"5":         false, "50x": false, "1000": false, "0xx": false, "xx": false,
		"+503": false, "0503": false, "+5xx": false, "05xx": false, "503xx": false,
	} {
		if err := (tap.Filter{Status: status}).Check(); (err == nil) != valid {
			t.Errorf("Check of status %q = %v, want valid = %v", status, err, valid)
		}
	}
}

func TestFilterAcceptsNamesOfOtherCommands(t *testing.T) {
	r := newTelemetryRecord(markRecordDenied)
	recent := &tap.Recent{}
	recent.Add(r)
	for f, want := range map[tap.Filter]bool{
		{Service: "shop/cart"}: true, {Service: "Service/shop/cart"}: true, {Service: "svc/cart"}: true,
		{Service: "cart.shop:80"}: true, {Service: "cart.shop.svc.cluster.local:80"}: true, {Service: "art"}: true,
		{Service: "shop/art"}: false, {Service: "web/cart"}: false, {Service: "cart.shop:81"}: false,
		{Service: "gateway/cart"}: false,
		{Client: "web/front"}:     true, {Client: "ns/web"}: true, {Client: "namespace/web"}: true,
		{Client: "sa/web/front"}: true, {Client: "system:serviceaccount:web:front"}: true,
		{Client: "shop/front"}: false,
		{Status: "Denied"}:     true, {Status: "5xx, denied"}: true, {Status: ","}: true, {Status: "2xx,5XX"}: false,
	} {
		if live, kept := f.Match(r), len(recent.List(f)) > 0; live != want || kept != want || f.Check() != nil {
			t.Errorf("%+v: live = %t, kept = %t, error %v; want %t", f, live, kept, f.Check(), want)
		}
	}
	for _, f := range []tap.Filter{{Service: "Gateway/shop/waypoint"}, {Service: "shop/"}, {Client: "Deployment/web/front"}} {
		if f.Check() == nil {
			t.Errorf("%+v can never match, but is valid", f)
		}
	}
}

func TestFilterAsksForTheHostOfAServiceEntry(t *testing.T) {
	err := tap.Filter{Service: "ServiceEntry/shop/pay"}.Check()
	if err == nil || !strings.Contains(err.Error(), "spec.hosts") {
		t.Errorf("Check() = %v, want an error that mentions spec.hosts", err)
	}
}
