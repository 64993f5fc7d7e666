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

// startZtunnel starts the real ztunnel of a pod.
func (l *Lab) startZtunnel(ctx context.Context, pod *corev1.Pod, sandbox *runner.Sandbox) (*ztunnel.Process, error) {
	root, err := l.meshRoot(ctx, pod.Namespace)
	if err != nil {
		return nil, err
	}
	token, err := l.token(ctx, pod.Namespace, pod.Spec.ServiceAccountName)
	if err != nil {
		return nil, err
	}
	return ztunnel.Start(ctx, sandbox.Namespace, ztunnel.Config{
		Binary: filepath.Join(programs, "ztunnel"), Namespace: pod.Namespace, Pod: pod.Name, ServiceAccount: pod.Spec.ServiceAccountName,
		Node: node, IP: sandbox.IP, Network: pod.Labels[networkLabel], Istiod: netip.AddrPortFrom(subnet.Addr(), 15012), RootPEM: root, Token: token,
		Dir: filepath.Join(state, "ztunnel", string(pod.UID)), Log: filepath.Join(logs, "ztunnel-"+pod.Name+".log"),
	})
}

// ztunnelsFollow returns an error while one of the pods has a real ztunnel that istiod does not know.
func (l *Lab) ztunnelsFollow(ctx context.Context, pods ...string) error {
	if os.Getenv(ztunnel.Env) == "" {
		return nil // package ztun asks the API server
	}
	known, err := l.Istioctl(ctx, "proxy-status")
	if err != nil {
		return err
	}
	for _, pod := range pods {
		if !strings.Contains(known, pod) {
			return fmt.Errorf("istiod does not know the ztunnel of pod %s:\n%s", pod, known)
		}
	}
	return nil
}

// captured is a pod whose connections ztunnel takes.
type captured struct{ sandbox *runner.Sandbox }

func (c captured) Connect(ctx context.Context, authority string) (net.Conn, error) {
	return c.sandbox.Dial(ctx, authority)
}

func (c captured) HTTP(authority string, keep bool) *http.Client {
	return ztun.Client(c.Connect, authority, keep)
}

func (captured) Close() {}
