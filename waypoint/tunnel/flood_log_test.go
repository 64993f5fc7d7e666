package tunnel

import (
	"io"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/exchange"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestLogFloodReportsOnlyTheProxysOwnLimits(t *testing.T) {
	const client = "spiffe://cluster.local/ns/shop/sa/cart"
	conn := &filter.Conn{TLS: true, PeerURISAN: client}
	s := &Server{Options: Options{Events: eventlog.New(nil)}}
	for _, err := range []error{
		nil,
		io.EOF,
		&h2.ConnError{Code: message.Cancel, Reason: "another code"},
		&h2.ConnError{Code: message.EnhanceYourCalm, SentByPeer: true, Reason: "the client's limit"},
		&h2.ConnError{Code: message.EnhanceYourCalm, Reason: "too many resets"},
	} {
		s.logConnError(conn, err)
	}
	var got []eventlog.Key
	for _, group := range s.Events.Summaries() {
		got = append(got, group.Key)
	}
	if want := []eventlog.Key{{Cause: "too many resets", Subject: client}}; !slices.Equal(got, want) {
		t.Errorf("events = %v, want %v", got, want)
	}
}

func TestProtocolViolationIsLoggedAndCounted(t *testing.T) {
	s := &Server{Options: Options{Events: eventlog.New(nil), HTTPProxy: &exchange.Proxy{}}}
	for range 3 {
		s.logConnError(&filter.Conn{TLS: true}, &h2.ConnError{Code: message.CompressionError, Reason: "bad index"})
	}
	if groups := s.Events.Summaries(); len(groups) != 1 || groups[0].Count != 3 {
		t.Errorf("events = %v, want one group of 3", groups)
	}
	if n := s.HTTPProxy.Stats.Malformed.Load(); n != 3 {
		t.Errorf("counted %d malformed requests, want 3", n)
	}
}
