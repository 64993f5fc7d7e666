package replicas

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// GatewayLabel is the label that names the Gateway of a waypoint's pods,
// Deployment and Service.
const GatewayLabel = "gateway.networking.k8s.io/gateway-name"

// ProxyContainer is the name of the proxy's container in a waypoint pod.
const ProxyContainer = "istio-proxy"

// Pod holds the fields of a Kubernetes pod that describe its state.
type Pod struct {
	Metadata struct {
		Name              string            `json:"name"`
		UID               string            `json:"uid"`
		Labels            map[string]string `json:"labels"`
		Annotations       map[string]string `json:"annotations"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
	} `json:"metadata"`
	Spec struct {
		Containers         []Container `json:"containers"`
		GracePeriodSeconds *int        `json:"terminationGracePeriodSeconds"`
	} `json:"spec"`
	Status struct {
		Phase          string            `json:"phase"`
		Conditions     []podCondition    `json:"conditions"`
		InitContainers []containerStatus `json:"initContainerStatuses"`
		Containers     []containerStatus `json:"containerStatuses"`
	} `json:"status"`
}

// A Container holds the fields of a container that depend on its image.
type Container struct {
	Name      string
	Image     string
	Command   []string
	Env       []struct{ Name, Value string }
	Lifecycle struct{ PostStart, PreStop Handler }

	StartupProbe, LivenessProbe, ReadinessProbe Handler
}

// A Handler is a hook or a probe. Its command is empty unless it runs one.
type Handler struct {
	Exec struct{ Command []string }
}

type podCondition struct {
	Type    string `json:"type"`
	Status  string `json:"status"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

type containerStatus struct {
	Name      string         `json:"name"`
	Restarts  int            `json:"restartCount"`
	State     containerState `json:"state"`
	LastState containerState `json:"lastState"`
}

type containerState struct {
	Running *struct{} `json:"running"`
	Waiting *struct {
		Reason  string `json:"reason"`
		Message string `json:"message"`
	} `json:"waiting"`
	Terminated *struct {
		Reason   string `json:"reason"`
		ExitCode int    `json:"exitCode"`
	} `json:"terminated"`
}

// ListPods returns the pods of a Gateway, omitting those that will not run
// again.
func ListPods(ctx context.Context, k kubectl.Command, namespace, gateway string) ([]Pod, error) {
	return listPods(ctx, k, namespace, GatewayLabel+"="+gateway)
}

func listPods(ctx context.Context, k kubectl.Command, namespace, selector string) ([]Pod, error) {
	var pods struct {
		Items []Pod `json:"items"`
	}
	err := k.Get(ctx, &pods, "pods", "-n", namespace, "-l", selector)
	return slices.DeleteFunc(pods.Items, func(p Pod) bool { return p.Finished() }), err
}

// Name returns the pod's name.
func (p *Pod) Name() string { return p.Metadata.Name }

// Proxy returns the proxy's container.
func (p *Pod) Proxy() (proxy Container) {
	for i, c := range p.Spec.Containers {
		if i == 0 || c.Name == ProxyContainer {
			proxy = c
		}
	}
	return proxy
}

// Image returns the image of the proxy's container.
func (p *Pod) Image() string { return p.Proxy().Image }

// Restarted reports whether the proxy's process has exited at least once.
func (p *Pod) Restarted() bool {
	status := p.proxyStatus()
	return status.Restarts > 0 || status.State.Terminated != nil
}

func (p *Pod) proxyStatus() (status containerStatus) {
	for i, c := range p.Status.Containers {
		if i == 0 || c.Name == ProxyContainer {
			status = c
		}
	}
	return status
}

// Running reports whether the proxy's process is running.
func (p *Pod) Running() bool { return p.proxyStatus().State.Running != nil }

// Terminating reports whether the pod has been deleted.
func (p *Pod) Terminating() bool { return p.Metadata.DeletionTimestamp != "" }

// Finished reports whether the pod has stopped permanently, as an evicted pod
// has.
func (p *Pod) Finished() bool {
	return p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" || (p.Terminating() && !p.Running())
}

// Ready reports whether the pod receives new connections.
func (p *Pod) Ready() bool {
	return !p.Terminating() && slices.ContainsFunc(p.Status.Conditions, func(c podCondition) bool {
		return c.Type == "Ready" && c.Status == "True"
	})
}

// A NotReadyReason explains why a pod is not ready.
type NotReadyReason struct {
	// Reason is the Kubernetes reason, such as ImagePullBackOff, and Message
	// has the details.
	Reason, Message string
	// IndicatesPodFailure is true if the pod has a problem, and false if it is
	// only going through a normal start.
	IndicatesPodFailure bool
}

func (r NotReadyReason) String() string { return strings.TrimSuffix(r.Reason+": "+r.Message, ": ") }

// NotReadyReason returns the reason why the pod is not ready. It is meaningful
// only if Ready returns false.
func (p *Pod) NotReadyReason() NotReadyReason {
	for _, c := range p.Status.Conditions {
		if c.Type == "PodScheduled" && c.Status == "False" {
			return NotReadyReason{c.Reason, c.Message, true}
		}
	}
	for _, c := range slices.Concat(p.Status.InitContainers, p.Status.Containers) {
		waiting, exit := c.State.Waiting, c.State.Terminated
		switch {
		case exit != nil && exit.ExitCode != 0:
			return NotReadyReason{
				exit.Reason, fmt.Sprintf("container %s exited with code %d", c.Name, exit.ExitCode), true,
			}
		case waiting == nil, waiting.Reason == "ContainerCreating", waiting.Reason == "PodInitializing":
		case c.LastState.Terminated != nil && waiting.Reason == "CrashLoopBackOff":
			last := c.LastState.Terminated
			message := fmt.Sprintf("container %s exited with code %d (%s)", c.Name, last.ExitCode, last.Reason)
			return NotReadyReason{waiting.Reason, message, true}
		default:
			return NotReadyReason{waiting.Reason, waiting.Message, true}
		}
	}
	if p.Running() {
		return NotReadyReason{Reason: "Running", Message: "the readiness probe has not succeeded"}
	}
	return NotReadyReason{Reason: "ContainerCreating"}
}

// TroubleshootingHint returns troubleshooting advice for the pod, which is in
// the given namespace of k's cluster and is not ready.
func (p *Pod) TroubleshootingHint(k kubectl.Command, namespace string) string {
	reason := p.NotReadyReason().Reason
	switch {
	case strings.Contains(reason, "Image"):
		return fmt.Sprintf("Check that image %s exists and that the nodes can pull it.", p.Image())
	case p.Running():
		return "Check its log: " + k.CommandLine("logs", "-n", namespace, p.Name())
	case reason == "CrashLoopBackOff":
		return "Check its log: " + k.CommandLine("logs", "-n", namespace, p.Name(), "--previous")
	}
	return "Check its events: " + k.CommandLine("describe", "pod", "-n", namespace, p.Name())
}
