package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// watchZtunnelConfig keeps the lab's copy of the ztunnel configuration in sync
// with istiod until ctx is done. It returns once the first configuration has
// arrived.
func (l *Lab) watchZtunnelConfig(ctx context.Context) error {
	metadata, err := structpb.NewStruct(map[string]any{
		"CLUSTER_ID": clusterID, "NAMESPACE": l.istioNamespace, "NODE_NAME": nodeName, "NETWORK": networkName,
	})
	if err != nil {
		return err
	}
	client, err := xdsclient.New(xdsclient.Config{
		Target:    net.JoinHostPort(nodeIP, "15010"),
		Plaintext: true,
		Node: &corev3.Node{
			Id: "ztunnel~" + nodeIP + "~ztunnel-lab." + l.istioNamespace + "~" + l.istioNamespace +
				".svc.cluster.local",
			Metadata: metadata,
		},
		Wildcard: []string{ztun.AddressTypeURL, ztun.PolicyTypeURL},
	}, &l.ztunnelConfig)
	if err != nil {
		return err
	}
	l.backgroundTasks.Go(func() {
		if err := client.Run(ctx); err != nil && ctx.Err() == nil {
			l.logf("watching the mesh configuration: %v", err)
		}
	})
	return testutil.Poll(ctx, time.Minute, func() error {
		if _, ok := l.ztunnelConfig.LookupHost("kubernetes.default.svc." + trustDomain); !ok {
			return errors.New("istiod has not sent the API server's Service")
		}
		return nil
	})
}

// redirectPodTrafficIntoMesh redirects a pod's outbound connections into the
// mesh, and applies the L4 policies to inbound connections from outside the
// mesh.
func (l *Lab) redirectPodTrafficIntoMesh(sandbox *runner.Sandbox, identity *ztun.Identity) (release func(), err error) {
	if err := sandbox.Do(func() error { return ztun.CaptureTraffic(podSubnet.Addr()) }); err != nil {
		return nil, err
	}
	outbound := &ztun.Outbound{
		Identity:   identity,
		IP:         sandbox.IP,
		MeshConfig: &l.ztunnelConfig,
		Logf:       l.logf,
		Dial:       l.directDialer(sandbox),
	}
	endOutbound, err := l.serveInPod(sandbox, ztun.OutboundPort, outbound.Serve)
	if err != nil {
		return nil, err
	}
	inbound := &ztun.Inbound{MeshConfig: &l.ztunnelConfig, Logf: l.logf, Dial: sandbox.Dial}
	endInbound, err := l.serveInPod(sandbox, ztun.InboundPort, inbound.Serve)
	if err != nil {
		endOutbound()
		return nil, err
	}
	return func() {
		endOutbound()
		endInbound()
	}, nil
}

// startKubeProxy forwards the connections that a pod outside the mesh opens to
// a service IP to one of the service's endpoints. For pods in the mesh, ztunnel
// does this.
func (l *Lab) startKubeProxy(sandbox *runner.Sandbox) (release func(), err error) {
	if err := sandbox.Do(func() error {
		return ztun.CaptureOutboundTrafficForCIDR(netip.MustParsePrefix(serviceCIDR))
	}); err != nil {
		return nil, err
	}
	outbound := &ztun.Outbound{
		Identity: &ztun.Identity{},
		Logf:     l.logf,
		Dial:     l.directDialer(sandbox),
	}
	return l.serveInPod(sandbox, ztun.OutboundPort, outbound.Serve)
}

// directDialer returns a dial function whose connections leave the pod without
// being redirected. It translates a service address to an endpoint address.
func (l *Lab) directDialer(sandbox *runner.Sandbox) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		to, err := netip.ParseAddrPort(address)
		if err == nil {
			to, err = l.services.pickEndpointForServiceAddr(to)
		}
		if err != nil {
			return nil, err
		}
		return sandbox.DialWith(ctx, ztun.NewDialerThatBypassesIptables(), to.String())
	}
}

// serveInPod runs serve on the given port in the pod's network namespace. The
// returned function stops the server.
func (l *Lab) serveInPod(
	sandbox *runner.Sandbox, port int, serve func(net.Listener) error,
) (release func(), err error) {
	listener, err := sandbox.Listen(fmt.Sprintf("0.0.0.0:%d", port))
	if err != nil {
		return nil, err
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		if err := serve(listener); err != nil {
			l.logf("port %d of pod %v: %v", port, sandbox.IP, err)
		}
	}()
	return func() {
		_ = listener.Close() // makes serve return
		<-served
	}, nil
}
