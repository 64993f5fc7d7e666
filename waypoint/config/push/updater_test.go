package push

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

const (
	cartClusterName = "inbound-vip|80|http|cart"
	listenerJSON    = `{"name": "port", "address": {"socket_address": {"address": "127.0.0.1", "port_value": 15008}},
 "filter_chains": [{"filters": [{"name": "http", "typed_config": {"@type":
 "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
 "stat_prefix": "port", "route_config": {}, "http_filters": [{"name": "router", "typed_config": {"@type":
 "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"}}]}}]}]}`
	endpointsJSON = `{"cluster_name": "` + cartClusterName + `", "endpoints": [{"lb_endpoints": [{"endpoint":
 {"address": {"socket_address": {"address": "192.0.2.1", "port_value": 80}}}}]}]}`
)

// edsClusterJSON returns a cluster that gets its endpoints from istiod. fields
// is empty or starts with a comma.
func edsClusterJSON(name, fields string) string {
	return fmt.Sprintf(`{"name": %q, "type": "EDS", "eds_cluster_config": {"eds_config": {"ads": {}}}%s}`, name, fields)
}

// A configUpdaterFixture is a running Updater whose xDS client never connects.
// The test delivers the updates.
type configUpdaterFixture struct {
	*Updater
	t *testing.T

	changedClusters []string // passed to the last call of ActivateConfig
	activateErr     error    // returned by ActivateConfig
}

// runWithConfigUpdater calls test with a new configUpdaterFixture, in simulated
// time.
func runWithConfigUpdater(t *testing.T, test func(*testing.T, *configUpdaterFixture)) {
	synctest.Test(t, func(t *testing.T) {
		u := &configUpdaterFixture{t: t}
		u.Updater = New(Options{
			Secrets:         identity.NewStore(identity.StoreOptions{}),
			ActiveConfig:    &atomic.Pointer[compiled.Config]{},
			MemoryReclaimer: &memory.Releaser{},
			ProblemNotifier: problems.NewNotifier(),
			Log:             slog.New(slog.DiscardHandler),
			ActivateConfig: func(config *compiled.Config, clusters iter.Seq[string]) error {
				u.ActiveConfig.Store(config)
				u.changedClusters = slices.Sorted(clusters)
				return u.activateErr
			},
		})
		defer u.Secrets.Close()
		u.ActiveConfig.Store(&compiled.Config{})
		u.XDS = testutil.Must(xdsclient.New(xdsclient.Config{
			Target:    "127.0.0.1:0",
			Plaintext: true,
			Node:      &corev3.Node{Id: "waypoint"},
		}, u.Updater))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = u.Run(ctx) }() // always returns nil
		test(t, u)
	})
}

// pushResource delivers one resource, waits until Run is idle and returns the
// rejections.
func (u *configUpdaterFixture) pushResource(typeURL, name, text string) []xdsclient.Rejection {
	u.t.Helper()
	m := config.NewMessage(typeURL)
	testutil.NoError(u.t, protojson.Unmarshal([]byte(text), m))
	defer synctest.Wait()
	return u.Apply(&xdsclient.Update{
		TypeURL: typeURL,
		Changed: []*xdsclient.Resource{
			{TypeURL: typeURL, Name: name, Value: testutil.Must(proto.Marshal(m))},
		},
	})
}

func (u *configUpdaterFixture) mustPush(typeURL, name, text string) {
	u.t.Helper()
	if rejected := u.pushResource(typeURL, name, text); len(rejected) > 0 {
		u.t.Fatalf("the push rejected %v, want it accepted", rejected)
	}
}

func (u *configUpdaterFixture) removeResource(typeURL, name string) {
	u.Apply(&xdsclient.Update{TypeURL: typeURL, Removed: []string{name}})
	synctest.Wait()
}

// pushFirstConfig delivers a complete configuration, and verifies that it
// becomes active only with its last resource.
func (u *configUpdaterFixture) pushFirstConfig() {
	u.t.Helper()
	for i, r := range [][3]string{
		{xdsclient.TypeListener, "port", listenerJSON},
		{xdsclient.TypeCluster, cartClusterName, edsClusterJSON(cartClusterName, "")},
		{xdsclient.TypeEndpoint, cartClusterName, endpointsJSON},
	} {
		u.mustPush(r[0], r[1], r[2])
		if got, want := u.ActivatedUnixNanos.Load() != 0, i == 2; got != want {
			u.t.Fatalf("after %s: activated = %v, want %v", xdsclient.ShortType(r[0]), got, want)
		}
	}
}

func TestLaterConfigsApplyWithoutWaitingForEDS(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		u.pushFirstConfig()
		u.mustPush(xdsclient.TypeCluster, "new", edsClusterJSON("new", ""))
		if c := u.ActiveConfig.Load().Clusters["new"]; c == nil || c.Warm {
			t.Errorf("the new cluster is %+v, want it active and waiting for endpoints", c)
		}
		if want := []string{"new"}; !slices.Equal(u.changedClusters, want) {
			t.Errorf("changed clusters = %q, want %q", u.changedClusters, want)
		}
	})
}

func TestRejectedClusterKeepsLastVersion(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		u.pushFirstConfig()
		before := u.ActiveConfig.Load().Clusters[cartClusterName]
		rejected := u.pushResource(xdsclient.TypeCluster, cartClusterName,
			edsClusterJSON(cartClusterName, `, "lb_policy": "CLUSTER_PROVIDED"`))
		if len(rejected) == 0 || rejected[0].Name != cartClusterName {
			t.Errorf("rejections = %v, want %s rejected", rejected, cartClusterName)
		}
		if got := u.ActiveConfig.Load().Clusters[cartClusterName]; got != before || len(u.Problems()) > 0 {
			t.Errorf("the active cluster is %+v with problems %v, want it unchanged", got, u.Problems())
		}
	})
}

// TestRecreatedClusterWaitsForNewEndpoints verifies that the endpoints of a
// removed cluster are forgotten. Their addresses may belong to other pods by
// the time the cluster returns.
func TestRecreatedClusterWaitsForNewEndpoints(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		u.pushFirstConfig()
		u.mustPush(xdsclient.TypeCluster, "other", edsClusterJSON("other", ""))
		u.removeResource(xdsclient.TypeCluster, cartClusterName)
		u.mustPush(xdsclient.TypeCluster, cartClusterName, edsClusterJSON(cartClusterName, ""))
		if c := u.ActiveConfig.Load().Clusters[cartClusterName]; c.Warm || len(c.Endpoints) > 0 {
			t.Errorf("warm = %v with %d endpoints, want a cluster that waits", c.Warm, len(c.Endpoints))
		}
	})
}

// TestEmptyConfigIsAppliedAfterDelay tests a push that removes the last
// listener. The Updater must keep the old configuration for emptyConfigDelay,
// and report the push to istiod in a NACK during that time. After the delay, it
// must apply the removal without another push.
func TestEmptyConfigIsAppliedAfterDelay(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		u.pushFirstConfig()
		u.removeResource(xdsclient.TypeListener, "port")
		for _, step := range []struct {
			wait time.Duration
			want int
		}{{emptyConfigDelay - time.Second, 1}, {time.Second, 0}} {
			time.Sleep(step.wait)
			synctest.Wait()
			listeners, nacks := len(u.ActiveConfig.Load().Listeners), u.Behind(xdsclient.TypeListener)
			if listeners != step.want || len(nacks) != step.want {
				t.Errorf("after another %v: %d listeners and NACKs %v, want %d of each", step.wait, listeners, nacks,
					step.want)
			}
		}
	})
}

// TestUnsupportedUpdateIsReported covers a push that adds unsupported
// configuration to a working cluster. The proxy must report the cluster to
// istiod and list it as a problem until it is fixed.
func TestUnsupportedUpdateIsReported(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		const field = "connection_pool_per_downstream_connection"
		u.pushFirstConfig()
		u.mustPush(xdsclient.TypeCluster, cartClusterName, edsClusterJSON(cartClusterName, `, "`+field+`": true`))
		if got := u.Behind(xdsclient.TypeCluster); len(got) != 1 || !strings.Contains(got[0].Reason, field) {
			t.Errorf("cluster NACKs = %v, want one that names %s", got, field)
		}
		if got := u.Behind(xdsclient.TypeListener); len(got) > 0 {
			t.Errorf("listener NACKs = %v, want none", got)
		}
		if got := u.Problems(); len(got) != 1 || !strings.Contains(got[0].Hint, "DestinationRule for cart.") {
			t.Errorf("problems = %+v, want one that points to the DestinationRule", got)
		}
		u.mustPush(xdsclient.TypeCluster, cartClusterName, edsClusterJSON(cartClusterName, ""))
		if nacks, all := u.Behind(xdsclient.TypeCluster), u.Problems(); len(nacks)+len(all) > 0 {
			t.Errorf("after the fix: NACKs %v and problems %+v, want none", nacks, all)
		}
	})
}

func TestBindErrorIsReportedUntilResolved(t *testing.T) {
	runWithConfigUpdater(t, func(t *testing.T, u *configUpdaterFixture) {
		u.activateErr = errors.New("address in use")
		u.pushFirstConfig()
		if got := u.Problems(); len(got) != 1 || got[0].Kind != problems.PortClosed {
			t.Errorf("problems = %+v, want a closed port", got)
		}
		u.activateErr = nil
		u.mustPush(xdsclient.TypeCluster, "new", edsClusterJSON("new", ""))
		if err := u.BindError(); err != nil {
			t.Errorf("BindError = %v after the port was bound, want nil", err)
		}
	})
}
