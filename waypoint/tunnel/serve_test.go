package tunnel

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/exchange"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestOriginalDstRejectsAmbiguousAddresses(t *testing.T) {
	for text, valid := range map[string]bool{
		"10.0.0.1:80": true, "[2001:db8::1]:80": true, "10.0.0.1:0": true,
		"": false, "10.0.0.1": false, "10.0.0.1:080": false, "10.0.0.1:65536": false, "cart.shop:80": false,
		"[::ffff:10.0.0.1]:80": false, "[fe80::1%eth0]:80": false,
	} {
		var state filter.State
		state.Set(filter.OriginalDstLocalKey, text, filter.NotShared)
		if got := originalDst(&state); got.IsValid() != valid || (valid && got.String() != text) {
			t.Errorf("originalDst(%q) = %v, want valid = %v", text, got, valid)
		}
	}
}

// A readerConn is a tunnel that can only be read.
type readerConn struct {
	message.TransportConn
	r io.Reader
}

func (c readerConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// TestProtocolIsDetectedFromPartialPreface verifies that the protocol is
// detected from data that arrives byte by byte, as soon as the data is
// unambiguous.
func TestProtocolIsDetectedFromPartialPreface(t *testing.T) {
	for _, c := range []struct {
		input, read string
		isH2        bool
		err         error
	}{
		{sniff.HTTP2Preface + "frames", sniff.HTTP2Preface, true, nil},
		{"POST / HTTP/1.1\r\n", "PO", false, nil},
		{"PRI * HTTP/2", "PRI * HTTP/2", false, io.EOF},
		{"", "", false, io.EOF},
	} {
		conn := readerConn{r: iotest.OneByteReader(strings.NewReader(c.input))}
		isH2, read, err := sniffPreface(conn, make([]byte, 0, firstReadSize))
		if isH2 != c.isH2 || string(read) != c.read || !errors.Is(err, c.err) {
			t.Errorf("sniffPreface(%q) = %v, %q, %v; want %v, %q, %v", c.input, isH2, read, err, c.isH2, c.read, c.err)
		}
	}
}

// An externalAuthzFilter is a network filter that calls a service, like
// ext_authz.
type externalAuthzFilter struct {
	denial *filter.Denial
	calls  int
}

func (*externalAuthzFilter) Name() string { return "guard" }

func (f *externalAuthzFilter) Connect(c *filter.Conn) *filter.Denial {
	c.PendingChecks = append(c.PendingChecks, filter.PendingCheck{
		DeduplicationKey: "guard",
		CallService: func(context.Context) *filter.Denial {
			f.calls++
			return f.denial
		},
	})
	return nil
}

// TestAddedNetworkFilterChecksOpenTunnel tests a push that adds a network
// filter while a tunnel is open. The new filter must run once, before the
// tunnel's next request. If the filter denies the connection, the tunnel must
// be closed.
func TestAddedNetworkFilterChecksOpenTunnel(t *testing.T) {
	for name, denial := range map[string]*filter.Denial{"allowed": nil, "denied": {}} {
		t.Run(name, func(t *testing.T) {
			s := newTestServer(t)
			activate := func(chain *compiled.Chain) {
				config := configWithListeners(hboneAddress)
				config.InternalListeners = map[string]*compiled.InternalListener{
					"main": {DefaultMatch: &compiled.PortMatch{AnyPort: &compiled.ProtocolMatch{Chain: chain}}},
				}
				testutil.NoError(t, s.activateConfig(config))
			}
			open := &compiled.Chain{HTTP: &compiled.HTTPManager{}}
			activate(open)
			c := &tunneledConn{
				server:       s.Server,
				listenerName: "main",
				carriesHTTP:  true,
				connectAuthz: &exchange.TunnelAuthzState{
					Chains:    s.boundPorts()[0],
					HBONEConn: &filter.Conn{},
				},
			}
			if c.ChainForNewRequest() != open {
				t.Fatal("the tunnel does not use its chain before the push")
			}

			guard := &externalAuthzFilter{denial: denial}
			guarded := &compiled.Chain{
				HTTP:           open.HTTP,
				NetworkFilters: []filter.NetworkFilter{guard},
				NetworkPlan:    &recheck.Plan{},
			}
			guarded.NetworkPlan.AddGuard(recheck.ConfigHash{1})
			activate(guarded)
			c.RecheckChain()
			if guard.calls != 0 {
				t.Error("the recheck of in-flight requests called the service")
			}
			want := guarded
			if denial != nil {
				want = nil
			}
			for i := range 2 {
				if got := c.ChainForNewRequest(); got != want || guard.calls != 1 {
					t.Errorf("request %d: chain %p after %d calls, want %p after 1", i, got, guard.calls, want)
				}
			}
			if got := slices.Contains(c.connInfo.PassedChecks, "guard"); got != (denial == nil) {
				t.Errorf(`passed checks = %q, want "guard" included = %v`,
					c.connInfo.PassedChecks, denial == nil)
			}
		})
	}
}
