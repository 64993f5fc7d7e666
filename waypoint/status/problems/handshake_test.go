package problems

import (
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

func TestHandshakeHintNamesWhatToRestart(t *testing.T) {
	validUntil := func(d time.Duration) error {
		cert := &x509.Certificate{NotAfter: time.Now().Add(d)}
		return &identity.VerifyError{Err: x509.CertificateInvalidError{Cert: cert, Reason: x509.Expired}}
	}
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"client expired":       {validUntil(-time.Hour), "Restart the ztunnel on the client's node"},
		"client not yet valid": {validUntil(time.Hour), "not yet valid"},
		"client revoked":       {&identity.VerifyError{Err: errors.New("certificate 2a was revoked")}, "certificate 2a was revoked"},
		"waypoint revoked":     {errors.New("remote error: tls: revoked certificate"), "tls: revoked certificate"},
		"unknown root":         {&identity.VerifyError{Err: x509.UnknownAuthorityError{}}, "same root certificate"},
		"waypoint expired":     {errors.New("remote error: tls: expired certificate"), "restart this pod"},
		"another root":         {errors.New("remote error: tls: error decrypting message"), "same root certificate"},
		"another alert":        {errors.New("remote error: tls: protocol version not supported"), ""},
	} {
		h := &HandshakeMonitor{}
		h.RecordFailure(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}, c.err)
		hint := ""
		for _, p := range h.Problems() {
			hint += p.Hint
		}
		if !strings.Contains(hint, c.want) || (hint == "") != (c.want == "") {
			t.Errorf("%s: hint = %q, want %q in it", name, hint, c.want)
		}
	}
}

func TestMissingRevocationListIsReportedWhileRecent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &HandshakeMonitor{RootReplaced: func() bool { return false }}
		h.RecordOpen() // Open connections keep working.
		expired := &identity.NoCurrentCRLError{Err: errors.New("the list is only valid until Monday")}
		h.RecordFailure(&net.TCPAddr{}, &identity.VerifyError{Err: expired})
		h.RecordFailure(&net.TCPAddr{}, &identity.VerifyError{Err: x509.UnknownAuthorityError{}})

		all := h.Problems()
		if len(all) != 2 || !all[0].LacksRevocationList || all[1].LacksRevocationList {
			t.Fatalf("Problems() = %+v, want one for the list and one for the root", all)
		}
		hint := all[0].Hint
		if !strings.Contains(hint, "Renew") || !strings.Contains(hint, "until Monday") {
			t.Errorf("hint = %q, want the advice to renew the list, and the error", hint)
		}
		if strings.Contains(strings.ToLower(hint), "restart") {
			t.Errorf("hint = %q, but a restart would cut the open connections", hint)
		}

		time.Sleep(handshakeFailureTTL + time.Second)
		if all := h.Problems(); len(all) != 0 {
			t.Errorf("Problems() = %+v long after the last failure, want none", all)
		}
	})
}

func TestRejectionsAreAnOutageOnlyWithoutWorkingClients(t *testing.T) {
	const none, warning, outage = "none", "warning", "outage"
	for events, want := range map[string]string{
		"replace":                               none, // the ztunnels may trust only the old root
		"open replace":                          none,
		"fail":                                  warning,
		"open fail fail fail":                   warning,
		"open close fail fail fail":             warning,
		"fail fail fail open close":             warning,
		"fail fail fail 2m":                     warning,
		"fail fail fail 6m":                     none,
		"replace fail fail fail open":           warning,
		"replace expired":                       warning,
		"replace expired 6m":                    none,
		"open replace fail":                     outage, // an old connection does not show that a new one would work
		"expired expired expired":               outage,
		"replace fail open close 6m":            none,
		"fail fail fail":                        outage,
		"open close 2m fail fail fail":          outage,
		"open close replace fail":               outage,
		"open fail replace close fail":          outage,
		"open close replace fail 6m":            outage,
		"open close replace fail 6m renew":      none,
		"open open close 2m fail fail fail":     warning,
		"open close replace fail 6m renew fail": warning,
	} {
		synctest.Test(t, func(t *testing.T) {
			replaced := false
			h := &HandshakeMonitor{RootReplaced: func() bool { return replaced }}
			for event := range strings.FieldsSeq(events) {
				pause := time.Second
				switch event {
				case "open":
					h.RecordOpen()
				case "close":
					h.RecordClose()
				case "fail":
					h.RecordFailure(&net.TCPAddr{}, errors.New("remote error: tls: error decrypting message"))
				case "expired":
					h.RecordFailure(&net.TCPAddr{}, errors.New("remote error: tls: expired certificate"))
				case "replace", "renew":
					replaced = event == "replace"
				default:
					pause = testutil.Must(time.ParseDuration(event))
				}
				time.Sleep(pause)
			}
			got := none
			for _, p := range h.Problems() {
				got = warning
				if p.AllClients && strings.Contains(strings.ToLower(p.Hint), "restart this pod") {
					got = outage
				}
			}
			if got != want {
				t.Errorf("%s: got %s, want %s", events, got, want)
			}
		})
	}
}
