package replicas

import (
	"context"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// ReadAdmin calls read with a function that requests a path, without the
// leading slash, from the admin port of a pod. Each request may take up to
// timeout. ReadAdmin uses kubectl port-forward, or kubectl exec if the user is
// not permitted to forward ports.
func ReadAdmin(
	ctx context.Context, k kubectl.Command, namespace, pod string, timeout time.Duration,
	read func(get func(path string) ([]byte, error)) error,
) error {
	tunnel, err := k.ForwardPort(ctx, namespace, "pod/"+pod, AdminPort)
	if err == nil {
		defer tunnel.Close()
		return read(func(path string) ([]byte, error) {
			return FetchWithin(ctx, "http://"+tunnel.Address+"/"+path, timeout)
		})
	}
	if !kubectl.IsForbidden(err) {
		return err
	}
	execErr := read(func(path string) ([]byte, error) {
		return k.Run(ctx, "", "exec", "-n", namespace, pod, "-c", ProxyContainer, "--",
			"pilot-agent", "request", "GET", path)
	})
	if kubectl.IsForbidden(execErr) {
		return err
	}
	return execErr
}
