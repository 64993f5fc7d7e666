package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
)

// DefaultTimeout is how long a command waits for a rollout to make progress. It
// allows for pulling the image on a new node.
const DefaultTimeout = 2 * time.Minute

// failureGracePeriod is how long a pod may keep failing before the wait is
// abandoned. The kubelet retries an image pull or a container start after 10
// seconds, so one transient failure does not stop a rollout.
const failureGracePeriod = 15 * time.Second

// deployment holds the fields of a Deployment that describe its rollout.
type deployment struct {
	Metadata struct {
		Name       string `json:"name"`
		Generation int    `json:"generation"`
	} `json:"metadata"`
	Spec struct {
		Replicas        int          `json:"replicas"`
		MinReadySeconds int          `json:"minReadySeconds"`
		Template        replicas.Pod `json:"template"`
	} `json:"spec"`
	Status struct {
		ObservedGeneration int               `json:"observedGeneration"`
		Replicas           int               `json:"replicas"`
		Updated            int               `json:"updatedReplicas"`
		Available          int               `json:"availableReplicas"`
		Conditions         []statusCondition `json:"conditions"`
	} `json:"status"`
}

// isRolledOut reports whether all pods are up to date and available, by the
// same criteria as "kubectl rollout status".
func (d *deployment) isRolledOut() bool {
	s := &d.Status
	return s.ObservedGeneration >= d.Metadata.Generation && s.Updated >= d.Spec.Replicas &&
		s.Replicas == s.Updated && s.Available >= s.Updated
}

// usesImage reports whether the pod template has the given image, or that image
// as a webhook may rewrite it: in another registry, or with a digest. An empty
// image means Istio's default, which applies when the template has no image
// annotation.
func (d *deployment) usesImage(image string) bool {
	actual, annotated := d.Spec.Template.Image(), d.Spec.Template.Metadata.Annotations[proxyImageAnnotation]
	if image == "" {
		return annotated == ""
	}
	name, _, _ := strings.Cut(path.Base(actual), "@")
	return actual == image || (name == path.Base(image) && cmp.Or(annotated, image) == image)
}

// supersedes reports whether d is a later generation than old with other pods.
// An autoscaler's generations have the same ones.
func (d *deployment) supersedes(old *deployment) bool {
	return d.Metadata.Generation > old.Metadata.Generation && !reflect.DeepEqual(d.Spec.Template, old.Spec.Template)
}

// podCreationError returns why pods cannot be created, such as an exceeded
// quota.
func (d *deployment) podCreationError() string {
	for _, c := range d.Status.Conditions {
		if c.Type == "ReplicaFailure" && c.Status == "True" {
			return c.Reason + ": " + c.Message
		}
	}
	return ""
}

// A waypointWorkload is the Deployment and the pods of a waypoint.
type waypointWorkload struct {
	deployment *deployment // nil if there is none
	pods       []replicas.Pod
	kubectl    kubectl.Command // selects their cluster
	// These are the results of Snapshot.readDefaultImage, if it was called.
	defaultImage, defaultImageSource string
}

func readWaypointWorkload(ctx context.Context, k kubectl.Command, r waypointRef) (*waypointWorkload, error) {
	var all objectList
	if err := k.Get(ctx, &all, "deployments,pods", "-n", r.namespace, "-l", gatewayNameLabel+"="+r.name); err != nil {
		return nil, err
	}
	return decodeWorkload(k, all.Items)
}

func decodeWorkload(k kubectl.Command, objects []kubeObject) (*waypointWorkload, error) {
	w := &waypointWorkload{kubectl: k}
	for i := range objects {
		var target any
		if objects[i].Kind == "Deployment" {
			w.deployment = &deployment{}
			target = w.deployment
		} else {
			w.pods = append(w.pods, replicas.Pod{})
			target = &w.pods[len(w.pods)-1]
		}
		if err := json.Unmarshal(objects[i].raw, target); err != nil {
			return nil, err
		}
	}
	w.pods = slices.DeleteFunc(w.pods, func(p replicas.Pod) bool { return p.Finished() })
	return w, nil
}

func (w *waypointWorkload) readyPodCount() (n int) {
	for i := range w.pods {
		if w.pods[i].Ready() {
			n++
		}
	}
	return n
}

// A readinessCheck is the condition that a waypoint must meet before it
// receives traffic. A Programmed Gateway is not enough, because istiod sets
// that status even if no pod can start.
type readinessCheck struct {
	waypoint waypointRef
	// requiredImage is the image that all pods must run; nil accepts any.
	requiredImage *string
	// replaced, if set, is a state of the Deployment that must be superseded.
	replaced *deployment
	// anyPod is true for a waypoint that traffic returns to. One ready pod is
	// then enough, so that an unfinished rollout of that waypoint does not
	// block a rollback.
	anyPod  bool
	timeout time.Duration
}

// waitImageStep returns a step that waits until all pods of the waypoint r are
// ready and run image. A nil image accepts any image.
func (sn *Snapshot) waitImageStep(r waypointRef, image *string) KubectlStep {
	timeout := cmp.Or(sn.PodWaitTimeout, DefaultTimeout)
	return KubectlStep{
		Args: []string{
			"rollout", "status", "-n", r.namespace, "deployment/" + r.name, "--timeout=" + timeout.String(),
		},
		awaitedReadiness: &readinessCheck{waypoint: r, requiredImage: image, timeout: timeout},
	}
}

// waitFallbackStep returns a rollout step that waits until the
// waypoint r, to which traffic is about to return, has at least one ready pod.
func (sn *Snapshot) waitFallbackStep(r waypointRef) KubectlStep {
	timeout := cmp.Or(sn.PodWaitTimeout, DefaultTimeout)
	return KubectlStep{
		Args:             r.waitArgs("deployment", "jsonpath={.status.readyReplicas}", timeout),
		awaitedReadiness: &readinessCheck{waypoint: r, anyPod: true, timeout: timeout},
	}
}

// imageWaitCommands returns the lines of a script that wait until the waypoint's
// Deployment exists and has the required image. They must precede "kubectl rollout
// status", which could otherwise report on the previous image.
func (r *readinessCheck) imageWaitCommands(k kubectl.Command) string {
	wait := func(condition string) string {
		return k.CommandLine(r.waypoint.waitArgs("deployment", condition, r.timeout)...) + "\n"
	}
	switch {
	case r.requiredImage == nil:
		return ""
	case *r.requiredImage == "":
		return wait("create")
	}
	return wait("create") + wait(`jsonpath={.spec.template.spec.containers[?(@.name=="istio-proxy")].image}=`+*r.requiredImage)
}

// A readinessStatus describes how close a waypoint is to meeting a
// readinessCheck.
type readinessStatus struct {
	conditionMet, failing bool
	message, hint         string
}

// evaluatePods evaluates the condition against the waypoint's Deployment and
// pods.
func (r *readinessCheck) evaluatePods(w *waypointWorkload) readinessStatus {
	d, ready := w.deployment, w.readyPodCount()
	onlyPodsMatter := d == nil && r.requiredImage == nil && r.replaced == nil
	switch {
	case ready > 0 && (r.anyPod || onlyPodsMatter):
		return readinessStatus{conditionMet: true, message: fmt.Sprintf("ready pods: %d", ready)}
	case d == nil && len(w.pods) == 0:
		return readinessStatus{
			message: "it has no Deployment yet",
			hint:    "Check istiod's log, and the istio.io/rev label of the Gateway or, if it has none, of the Namespace.",
		}
	case d == nil:
		// Only the pods can show why the waypoint is not ready.
	case r.requiredImage != nil && !d.usesImage(*r.requiredImage),
		r.replaced != nil && !d.supersedes(r.replaced):
		return readinessStatus{
			message: "its Deployment still has image " + d.Spec.Template.Image(),
			hint:    "Check istiod's log, and that nothing else sets the Deployment's image.",
		}
	case d.Spec.Replicas == 0:
		return readinessStatus{message: "its Deployment is scaled to 0 replicas", hint: "Scale it up.", failing: true}
	case d.isRolledOut() && ready > 0:
		return readinessStatus{
			conditionMet: true,
			message:      fmt.Sprintf("ready pods: %d, image %s", ready, d.Spec.Template.Image()),
		}
	case d.podCreationError() != "":
		return readinessStatus{message: "its pods cannot be created: " + d.podCreationError(), failing: true}
	}
	state := readinessStatus{message: "the rollout is in progress"}
	for i := range w.pods {
		p := &w.pods[i]
		// A pod of an earlier, failed attempt is about to be replaced.
		outdated := d != nil &&
			p.Metadata.Annotations[proxyImageAnnotation] != d.Spec.Template.Metadata.Annotations[proxyImageAnnotation]
		if p.Ready() || p.Terminating() || outdated || state.failing {
			continue
		}
		obstacle := p.NotReadyReason()
		state = readinessStatus{
			failing: obstacle.IndicatesPodFailure,
			message: "pod " + p.Name() + ": " + obstacle.String(),
			hint:    p.TroubleshootingHint(w.kubectl, r.waypoint.namespace),
		}
	}
	return state
}

// pollUntilMet calls readWorkload repeatedly until the waypoint's pods meet the
// readiness condition. It writes each change of their state to log. It returns
// an error if a pod keeps failing, or the rollout makes no progress for the
// timeout.
func (r *readinessCheck) pollUntilMet(
	ctx context.Context, readWorkload func(context.Context) (*waypointWorkload, error), log io.Writer,
) error {
	start := time.Now()
	healthyAt := time.Now()
	deadline := start.Add(r.timeout)
	type stage struct{ replicas, updated, available int }
	reached := map[stage]bool{}
	last := ""
	for {
		w, err := readWorkload(ctx)
		// It may be in another team's namespace.
		if r.anyPod && kubectl.IsForbidden(err) {
			fmt.Fprintf(log, "warning: cannot check the pods of waypoint %s: %v\n", r.waypoint, err)
			return nil
		} else if err != nil {
			return err
		}
		state := r.evaluatePods(w)
		if state.conditionMet {
			fmt.Fprintf(log, "waypoint %s is ready (%s)\n", r.waypoint, state.message)
			return nil
		}
		if state.message != last {
			fmt.Fprintf(log, "waiting for waypoint %s: %s\n", r.waypoint, state.message)
		}
		last = state.message
		if !state.failing {
			healthyAt = time.Now()
		}
		if d := w.deployment; d != nil {
			// Only a new stage is progress, so a flapping pod cannot prolong the wait.
			if s := (stage{d.Status.Replicas, d.Status.Updated, d.Status.Available}); !reached[s] {
				reached[s] = true
				deadline = time.Now().Add(r.timeout + time.Duration(d.Spec.MinReadySeconds)*time.Second)
			}
		}
		// A cluster autoscaler may need minutes to provide a node.
		stuck := time.Since(healthyAt) >= failureGracePeriod && !slices.ContainsFunc(w.pods, isUnschedulable)
		if stuck || !time.Now().Before(deadline) {
			return fmt.Errorf("waypoint %s is not ready after %v: %s\n%s", r.waypoint,
				time.Since(start).Round(time.Second), state.message,
				cmp.Or(state.hint, "Check the Deployment's events."))
		}
		if err := sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

func isUnschedulable(p replicas.Pod) bool { return p.NotReadyReason().Reason == "Unschedulable" }
