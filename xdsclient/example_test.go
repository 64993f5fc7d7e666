package xdsclient_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"os/signal"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/xdsclient"
	"github.com/gowaypoint/gowaypoint/xdsclient/wds"
)

// exampleHandler is a minimal Handler. It stores workloads in a table and
// subscribes to the endpoints of each cluster.
type exampleHandler struct {
	client   *xdsclient.Client
	peers    *wds.Table
	clusters map[string]*clusterv3.Cluster
}

func (h *exampleHandler) Apply(u *xdsclient.Update) (rejected []xdsclient.Rejection) {
	switch u.TypeURL {
	case xdsclient.TypeWorkload:
		return h.peers.Apply(u)
	case xdsclient.TypeCluster:
		for _, r := range u.Changed {
			m, err := r.Message()
			if err != nil {
				rejected = append(rejected, r.Reject("", err.Error()))
				continue
			}
			h.clusters[r.Name] = m.(*clusterv3.Cluster)
		}
		var names []string
		for name := range h.clusters {
			names = append(names, name)
		}
		h.client.SetNames(xdsclient.TypeEndpoint, names...) // sent right after the ACK
	}
	return rejected
}

// This example connects to istiod with a token and runs until it is
// interrupted.
func Example() {
	handler := &exampleHandler{peers: wds.NewTable("network1"), clusters: make(map[string]*clusterv3.Cluster)}
	client, err := xdsclient.New(xdsclient.Config{
		Target: "istiod.istio-system.svc:15012",
		RootCAs: func() (*x509.CertPool, error) {
			pem, err := os.ReadFile("/var/run/secrets/istio/root-cert.pem")
			if err != nil {
				return nil, err
			}
			pool := x509.NewCertPool()
			if !pool.AppendCertsFromPEM(pem) {
				return nil, fmt.Errorf("no certificate in root-cert.pem")
			}
			return pool, nil
		},
		Token: func() (string, error) {
			token, err := os.ReadFile("/var/run/secrets/tokens/istio-token")
			return string(token), err
		},
		Metadata:   map[string]string{"ClusterID": "Kubernetes"},
		Node:       &corev3.Node{Id: "waypoint~10.0.0.1~waypoint-1.shop~shop.svc.cluster.local"},
		Wildcard:   []string{xdsclient.TypeCluster, xdsclient.TypeListener, xdsclient.TypeWorkload},
		DigestOnly: []string{xdsclient.TypeWorkload},
	}, handler)
	if err != nil {
		fmt.Println(err)
		return
	}
	handler.client = client // must be set before Run calls Apply

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	fmt.Println(client.Run(ctx))
}
