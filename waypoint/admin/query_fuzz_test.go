package admin

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// FuzzQueries verifies that no URL path or query string makes an admin endpoint
// fail. It also verifies that the mask parameter of /config_dump removes every
// field that it does not select.
func FuzzQueries(f *testing.F) {
	for _, s := range []string{
		"/config_dump?resource=dynamic_active_clusters&mask=cluster.name,version_info",
		"/config_dump?mask=bootstrap.node.id&name_regex=a.*", "/config_dump?name_regex=(",
		"/clusters?format=json", "/stats?filter=x&format=json&usedonly", "//stats/prometheus?filter=(a",
		"/logging?level=debug", "/listeners?format=json", "/census?format=json", "/series",
	} {
		f.Add(s)
	}
	resource := testutil.Any(&clusterv3.Cluster{Name: "a", AltStatName: "b"})
	logger := slog.New(slog.DiscardHandler)
	client, err := xdsclient.New(xdsclient.Config{ // the client is never run
		Target:    "127.0.0.1:1",
		Plaintext: true,
		Node:      &corev3.Node{Id: nodeID},
		Logger:    logger,
		Wildcard:  []string{xdsclient.TypeCluster},
	}, &testEnv{})
	testutil.NoError(f, err)
	empty := &testEnv{
		xdsClient: client,
		secrets:   identity.NewStore(identity.StoreOptions{}),
		clusters:  cluster.NewManager(cluster.Options{Logger: logger}),
	}
	f.Cleanup(empty.clusters.Close)
	empty.unsupportedConfigReport.Store(&config.Report{})
	h := New(empty.adminDataSources(), Options{Logger: logger}).adminHandler()
	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		if err != nil || strings.Contains(u.Path, "pprof") { // profiles are slow
			return
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, &http.Request{
			Method:     http.MethodGet,
			URL:        u,
			Host:       "localhost",
			Header:     http.Header{},
			RemoteAddr: "127.0.0.1:1",
		})
		if w.Code >= http.StatusInternalServerError && w.Code != http.StatusServiceUnavailable {
			t.Errorf("status = %d, want no server error: %s", w.Code, w.Body)
		}

		m := parseFieldMask(u.Query().Get("mask"))
		c := &adminv3.ClustersConfigDump_DynamicCluster{VersionInfo: "v", Cluster: proto.Clone(resource).(*anypb.Any)}
		if !m.trimResource(c.ProtoReflect()) {
			return
		}
		if _, named := m["version_info"]; !named && c.GetVersionInfo() != "" {
			t.Errorf("mask %v kept version_info, want it cleared", m)
		}
		if inner, named := m["cluster"]; !named && c.GetCluster() != nil {
			t.Errorf("mask %v kept the cluster, want it cleared", m)
		} else if named && len(inner) > 0 {
			var left clusterv3.Cluster
			testutil.NoError(t, c.GetCluster().UnmarshalTo(&left))
			if _, named := inner["name"]; !named && left.GetName() != "" {
				t.Errorf("mask %v kept the cluster's name, want it cleared", m)
			}
		}
	})
}
