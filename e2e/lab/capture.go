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
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// followMesh keeps the directory like istiod's, until ctx ends. It returns when it is filled.
func (l *Lab) watchMesh(ctx context.Context) error {
	metadata, err := structpb.NewStruct(map[string]any{
		"CLUSTER_ID": clusterID, "NAMESPACE": istioSystem, "NODE_NAME": nodeName,
	})
	if err != nil {
		return err
	}
	client, err := xdsclient.New(xdsclient.Config{
		Target: net.JoinHostPort(nodeIP, "15010"), Plaintext: true,
		Node: &corev3.Node{
			Id:       "ztunnel~" + nodeIP + "~ztunnel-lab." + istioSystem + "~" + istioSystem + ".svc.cluster.local",
			Metadata: metadata,
		},
		Wildcard: []string{ztun.AddressType, ztun.PolicyType},
	}, &l.directory)
	if err != nil {
		return err
	}
	l.background.Go(func() {
		if err := client.Run(ctx); err != nil && ctx.Err() == nil {
			l.logf("following the mesh: %v", err)
		}
	})
	return poll(ctx, time.Minute, func() error {
		if _, ok := l.directory.Lookup("kubernetes.default.svc." + trustDomain); !ok {
			return errors.New("istiod has not told of the API server's service")
		}
		return nil
	})
}

// capture takes the connections that programs in a pod open into the mesh, and has policy look at those that come from outside of it.
func (l *Lab) captureTraffic(sandbox *runner.Sandbox, identity *ztun.Identity) (release func(), err error) {
	if err := sandbox.Do(func() error { return ztun.Capture(podSubnet.Addr()) }); err != nil {
		return nil, err
	}
	outbound := &ztun.Outbound{Identity: identity, Directory: &l.directory, Logf: l.logf, Dial: l.bypassDialer(sandbox)}
	endOutbound, err := l.serveInPod(sandbox, ztun.OutboundPort, outbound.Serve)
	if err != nil {
		return nil, err
	}
	inbound := &ztun.Inbound{Directory: &l.directory, Logf: l.logf, Dial: sandbox.Dial}
	endInbound, err := l.serveInPod(sandbox, ztun.InboundPort, inbound.Serve)
	if err != nil {
		endOutbound()
		return nil, err
	}
	return func() { endOutbound(); endInbound() }, nil
}

// kubeProxy has connections that programs in a pod open to services reach their endpoints. In pods of the mesh, ztunnel sees to that.
func (l *Lab) startKubeProxy(sandbox *runner.Sandbox) (release func(), err error) {
	if err := sandbox.Do(func() error { return ztun.CapturePrefix(netip.MustParsePrefix(serviceCIDR)) }); err != nil {
		return nil, err
	}
	outbound := &ztun.Outbound{Identity: &ztun.Identity{}, Logf: l.logf, Dial: l.bypassDialer(sandbox)}
	return l.serveInPod(sandbox, ztun.OutboundPort, outbound.Serve)
}

// passing returns a dialer for connections that leave a pod past the redirection. What is meant for a service goes to an endpoint.
func (l *Lab) bypassDialer(sandbox *runner.Sandbox) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		to, err := netip.ParseAddrPort(address)
		if err == nil {
			to, err = l.services.translateAddress(to)
		}
		if err != nil {
			return nil, err
		}
		return sandbox.DialWith(ctx, ztun.BypassDialer(), to.String())
	}
}

// serve runs one of a pod's servers. The function that it returns ends it.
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
		_ = listener.Close() // ends Serve
		<-served
	}, nil
}
