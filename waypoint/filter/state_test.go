package filter

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestOnlySharedFilterStateIsCopiedUpstream(t *testing.T) {
	var outer, inner, next State
	outer.Set("none", "1", NotShared)
	outer.Set("once", "2", NotShared)
	outer.Set("once", "3", SharedOnce)
	outer.Set("all", "4", SharedTransitively)
	outer.Set("gone", "5", SharedTransitively)
	outer.Delete("gone")
	inner.Set("left from before", "6", SharedTransitively)
	outer.ForUpstream(nil, &inner)
	inner.ForUpstream(nil, &next)
	for _, c := range []struct {
		s         *State
		key, want string
	}{
		{&outer, "none", "1"}, {&outer, "gone", "-"},
		{&inner, "none", "-"}, {&inner, "once", "3"}, {&inner, "all", "4"}, {&inner, "gone", "-"},
		{&inner, "left from before", "-"},
		{&next, "once", "-"}, {&next, "all", "4"},
	} {
		got, ok := c.s.Get(c.key)
		if !ok {
			got = "-"
		}
		if got != c.want {
			t.Errorf("%s is %q, want %q", c.key, got, c.want)
		}
	}
}

// TestRequestFilterStateOverridesConnFilterState verifies which filter state an
// upstream connection inherits when a request and its connection set the same
// key. The request's entry takes precedence. If the request's entry is not
// shared with the upstream, neither entry is inherited.
func TestRequestFilterStateOverridesConnFilterState(t *testing.T) {
	var conn, request, inner State
	conn.Set("of the connection", "1", SharedOnce)
	conn.Set("both", "2", SharedOnce)
	conn.Set("hidden", "3", SharedTransitively)
	request.Set("both", "4", SharedOnce)
	request.Set("hidden", "", NotShared)
	request.Set("of the request", "5", SharedTransitively)
	conn.ForUpstream(&request, &inner)
	for key, want := range map[string]string{
		"of the connection": "1", "both": "4", "hidden": "-", "of the request": "5",
	} {
		got, ok := inner.Get(key)
		if !ok {
			got = "-"
		}
		if got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
}

func TestFilterStatePrefersRequestValue(t *testing.T) {
	x := Exchange{Conn: &Conn{}}
	x.Conn.FilterState.Set("k", "connection", NotShared)
	if v, _ := x.FilterState("k"); v != "connection" {
		t.Errorf(`FilterState("k") = %q, want "connection"`, v)
	}
	x.State.Set("k", "", NotShared)
	if v, ok := x.FilterState("k"); v != "" || !ok {
		t.Errorf(`FilterState("k") = %q, %v, want the request's empty value`, v, ok)
	}
}

func TestMetadataIsEmptyAfterReset(t *testing.T) {
	var m DynamicMetadata
	m.Set("a", "k", structpb.NewStringValue("v"))
	m.Merge("a", &structpb.Struct{Fields: map[string]*structpb.Value{"s": structpb.NewStructValue(&structpb.Struct{
		Fields: map[string]*structpb.Value{"deep": structpb.NewNumberValue(1)}})}})
	if got := m.Get("a", "k").GetStringValue(); got != "v" {
		t.Errorf(`a.k = %q, want "v"`, got)
	}
	if got := m.Get("a", "s", "deep").GetNumberValue(); got != 1 {
		t.Errorf("a.s.deep = %v, want 1", got)
	}
	if got := m.Get("a", "k", "no"); got != nil {
		t.Errorf("a.k.no = %v, want nil", got)
	}
	if m.Get("a").GetStructValue() != m.NamespaceAsStruct("a") || m.NamespaceAsStruct("b") != nil {
		t.Error("Get() with an empty path differs from NamespaceAsStruct(), or a missing namespace is not nil")
	}
	m.Reset()
	if got := m.Get("a", "k"); got != nil {
		t.Errorf(`Get("a", "k") after Reset = %v, want nil`, got)
	}
	if got := m.Get("a"); got != nil {
		t.Errorf(`Get("a") after Reset = %v, want nil`, got)
	}
	if got := m.NamespaceAsStruct("a"); got != nil {
		t.Errorf(`NamespaceAsStruct("a") after Reset = %v, want nil`, got)
	}
	for i := range 2 * maxReusedMetadata {
		m.SetString(strconv.Itoa(i), "k", "v")
	}
	m.Reset()
	if cap(m.entries) > maxReusedMetadata {
		t.Errorf("capacity after Reset = %d, want at most %v", cap(m.entries), maxReusedMetadata)
	}
}

func TestMetadataStructReflectsUpdates(t *testing.T) {
	var m DynamicMetadata
	m.SetString("a", "k", "1")
	before := m.NamespaceAsStruct("a")
	m.SetString("b", "k", "2")
	m.SetString("a", "k", "3")
	m.SetString("a", "other", "4")
	if got := m.NamespaceAsStruct("a").AsMap(); !maps.Equal(got, map[string]any{"k": "3", "other": "4"}) {
		t.Errorf(`NamespaceAsStruct("a") = %v, want k = 3 and other = 4`, got)
	}
	if got := before.AsMap(); !maps.Equal(got, map[string]any{"k": "1"}) {
		t.Errorf("the earlier struct = %v, want k = 1 unchanged", got)
	}
	var names []string
	m.Namespaces(func(name string, _ *structpb.Struct) bool {
		names = append(names, name)
		return true
	})
	if !slices.Equal(names, []string{"a", "b"}) {
		t.Errorf("namespaces = %v, want [a b]", names)
	}
}

func TestPerFilterValuesAreIndependent(t *testing.T) {
	type owner struct{ name string }
	a, b := &owner{"a"}, &owner{"b"}
	var x Exchange
	x.SetPrivateData(a, 1)
	x.SetPrivateData(b, 2)
	x.SetPrivateData(a, 3)
	if x.PrivateData(a) != 3 || x.PrivateData(b) != 2 {
		t.Errorf("private data of a and b = %v, %v, want 3, 2", x.PrivateData(a), x.PrivateData(b))
	}
	x.SetPrivateData(a, nil)
	x.SetPrivateData(a, nil)
	if x.PrivateData(a) != nil || x.PrivateData(b) != 2 {
		t.Errorf("private data of a and b = %v, %v, want nil, 2", x.PrivateData(a), x.PrivateData(b))
	}
	x.SetPrivateData(b, nil)
	if len(x.privateData) != 0 {
		t.Error("private data remains after its removal, want none")
	}
}

// A fakeConn stores the callback passed to OnReset.
type fakeConn struct{ onReset func(*message.ResetError) }

func (c *fakeConn) OnReset(f func(*message.ResetError)) { c.onReset = f }

// TestDeniedConnectionWaitsForCloseDelay verifies that Denial.WaitCloseDelay
// blocks for the whole delay before a denied connection is closed, but returns
// early if the peer resets the connection.
func TestDeniedConnectionWaitsForCloseDelay(t *testing.T) {
	c := &fakeConn{}
	start := time.Now()
	(&Denial{CloseDelay: 30 * time.Millisecond}).WaitCloseDelay(c)
	if took := time.Since(start); took < 30*time.Millisecond {
		t.Errorf("the connection was held for %v, want at least 30ms", took)
	}
	if c.onReset != nil {
		t.Error("the reset callback is still registered, want it removed")
	}
	held := make(chan struct{})
	listens := make(chan func(*message.ResetError), 2)
	go func() {
		(&Denial{CloseDelay: time.Hour}).WaitCloseDelay(fakeStreamResetNotifier(listens))
		close(held)
	}()
	(<-listens)(nil)
	<-held
	(&Denial{}).WaitCloseDelay(nil) // returns without using the connection
}

// A fakeStreamResetNotifier receives each callback passed to its OnReset
// method.
type fakeStreamResetNotifier chan func(*message.ResetError)

func (r fakeStreamResetNotifier) OnReset(f func(*message.ResetError)) { r <- f }

func TestTakeReplyClearsLocalReply(t *testing.T) {
	var x Exchange
	if got := x.SendLocalReply(Reply{Status: 403}); got != Stop {
		t.Errorf("SendLocalReply(Reply{Status: 403}) = %v, want %v", got, Stop)
	}
	if got := x.TakeReply().Status; got != 403 {
		t.Errorf("TakeReply().Status = %v, want 403", got)
	}
	if got := x.TakeReply().Status; got != 0 {
		t.Errorf("second TakeReply().Status = %v, want 0", got)
	}
}

// TestResetClearsRequestFields verifies that nothing that decides on access
// reaches the next request, which may come from another client.
func TestResetClearsRequestFields(t *testing.T) {
	x := Exchange{
		Conn:                 &Conn{},
		Response:             &message.Head{},
		IgnorePathParameters: true,
		KeepEscapedSlashes:   true,
		ForwardedClient:      netip.MustParseAddr("192.0.2.1"),
		ForwardedByGateway:   true,
	}
	x.SetBodyBufferLimit(1)
	x.Reset()
	if !reflect.DeepEqual(x, Exchange{}) {
		t.Errorf("after Reset, the exchange is %+v, want the zero value", x)
	}
}
