package lab

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gowaypoint/gowaypoint/e2e/internal/ztunnel"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
)

// startZtunnel starts a real ztunnel for pod.
func (l *Lab) startZtunnel(ctx context.Context, pod *corev1.Pod, sandbox *runner.Sandbox) (*ztunnel.Process, error) {
	root, err := l.waitForRootCert(ctx, pod.Namespace)
	if err != nil {
		return nil, err
	}
	token, err := l.createServiceAccountToken(ctx, pod.Namespace, pod.Spec.ServiceAccountName)
	if err != nil {
		return nil, err
	}
	return ztunnel.Start(ctx, sandbox.Namespace, ztunnel.Config{
		Binary:              filepath.Join(programsDir, "ztunnel"),
		Namespace:           pod.Namespace,
		Pod:                 pod.Name,
		ServiceAccount:      pod.Spec.ServiceAccountName,
		Node:                nodeName,
		IP:                  sandbox.IP,
		Network:             networkName,
		ClusterID:           clusterID,
		IstiodAddr:          netip.AddrPortFrom(podSubnet.Addr(), 15012),
		RootPEM:             root,
		ServiceAccountToken: token,
		Dir:                 filepath.Join(stateDir, "ztunnel", string(pod.UID)),
		LogFile:             filepath.Join(logDir, "ztunnel-"+pod.Name+".log"),
	})
}

// checkZtunnelsConnected returns an error if the real ztunnel of any of the
// pods is not connected to istiod.
func (l *Lab) checkZtunnelsConnected(ctx context.Context, pods ...string) error {
	if os.Getenv(ztunnel.BinaryEnvVar) == "" {
		return nil // package ztun queries the API server
	}
	known, err := l.Istioctl(ctx, "proxy-status")
	if err != nil {
		return err
	}
	for _, pod := range pods {
		if !strings.Contains(known, pod) {
			return fmt.Errorf("the ztunnel of pod %s is not connected to istiod:\n%s", pod, known)
		}
	}
	return nil
}

// A realZtunnelClient is a [PodMeshDialer] for a pod whose connections a real
// ztunnel intercepts.
type realZtunnelClient struct{ sandbox *runner.Sandbox }

func (c realZtunnelClient) Connect(ctx context.Context, authority string) (net.Conn, error) {
	return c.sandbox.Dial(ctx, authority)
}

func (c realZtunnelClient) HTTPClient(authority string, keep bool) *http.Client {
	return ztun.NewHTTPClient(c.Connect, authority, keep)
}

func (realZtunnelClient) Close() {}
