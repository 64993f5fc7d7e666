package lab

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/remotecommand"
)

// Exec runs a command in a pod's first container, like kubectl exec, and
// returns its standard output. If the command fails, the error includes its
// standard error. The timeout is one minute.
func (l *Lab) Exec(ctx context.Context, namespace, pod string, argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	request := l.KubeClient.CoreV1().RESTClient().Post().Resource("pods").Namespace(namespace).Name(pod).SubResource(
		"exec").
		VersionedParams(&corev1.PodExecOptions{Command: argv, Stdout: true, Stderr: true}, scheme.ParameterCodec)
	executor, err := remotecommand.NewWebSocketExecutor(l.restConfig, "GET", request.URL().String())
	if err != nil {
		return "", err
	}
	var out, errOut bytes.Buffer
	if err := executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdout: &out, Stderr: &errOut}); err != nil {
		return out.String(), fmt.Errorf("%v in pod %s/%s: %w: %s", argv, namespace, pod, err, errOut.String())
	}
	return out.String(), nil
}

// RunShellCommand runs line in bash, with kubectl, istioctl and waypoint on the
// PATH, and returns the combined output. If line fails, the error carries the
// exit status of the failed command. The timeout is two minutes. A switch gets four,
// because it may watch the traffic for a minute before the rollout and for two
// after it.
func (l *Lab) RunShellCommand(ctx context.Context, line string) (string, error) {
	timeout := 2 * time.Minute
	if strings.HasPrefix(line, "waypoint switch ") {
		timeout = 4 * time.Minute
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", line)
	as := l.kubernetes.componentCommand("kubectl")
	cmd.Dir = as.Dir
	cmd.Env = slices.Concat(as.Env, []string{
		"PATH=" + filepath.Dir(as.Path) + ":" + programsDir + ":" + os.Getenv("PATH"),
	})
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}
