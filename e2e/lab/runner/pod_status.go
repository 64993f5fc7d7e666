package runner

import (
	"context"
	"encoding/json"
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// reportStatus writes the pod's status to the API whenever it changes, until
// ctx is done.
func (p *pod) reportStatus(ctx context.Context) {
	var written corev1.PodStatus
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.statusChanged:
		}
		status := p.status(written)
		if reflect.DeepEqual(status, written) {
			continue
		}
		if err := p.patchStatus(ctx, status); err != nil {
			if ctx.Err() == nil && !apierrors.IsNotFound(err) {
				p.runner.Logf("status of pod %s/%s: %v", p.namespace, p.name, err)
				sleep(ctx, 200*time.Millisecond)
				p.notifyStatusChanged()
			}
			continue
		}
		written = status
	}
}

func (p *pod) patchStatus(ctx context.Context, status corev1.PodStatus) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"uid": p.uid}, // do not patch a newer pod of the same name
		"status":   status,
	})
	if err != nil {
		return err
	}
	_, err = p.runner.Client.CoreV1().Pods(p.namespace).
		Patch(ctx, p.name, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	return err
}

// deleteFromAPI deletes the pod's API object, which frees its name.
func (p *pod) deleteFromAPI(ctx context.Context) {
	var now int64
	uid := p.uid
	err := p.runner.Client.CoreV1().Pods(p.namespace).Delete(ctx, p.name, metav1.DeleteOptions{
		GracePeriodSeconds: &now,
		Preconditions:      &metav1.Preconditions{UID: &uid},
	})
	if err != nil && ctx.Err() == nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		p.runner.Logf("deleting pod %s/%s: %v", p.namespace, p.name, err)
	}
}

// status returns the pod's current status. Conditions that have not changed
// keep the transition times that they have in the previous status.
func (p *pod) status(previous corev1.PodStatus) corev1.PodStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	node := p.runner.Network.NodeIP().String()
	s := corev1.PodStatus{
		Phase:   corev1.PodPending,
		HostIP:  node,
		HostIPs: []corev1.HostIP{{IP: node}},
	}
	addr := ""
	if p.isMirrorPod {
		addr = node
	} else if p.sandbox != nil {
		addr = p.sandbox.IP.String()
	}
	if addr != "" {
		s.PodIPs = []corev1.PodIP{{IP: addr}}
		s.PodIP = addr
	}

	ready := true
	running := 0
	done := 0
	failed := 0
	for _, c := range p.containers {
		status := c.status(p.apiObject)
		s.ContainerStatuses = append(s.ContainerStatuses, status)
		ready = ready && status.Ready
		switch {
		case status.State.Running != nil || (status.State.Waiting != nil && c.lastTermination != nil):
			running++
		case status.State.Terminated != nil && status.State.Terminated.ExitCode == 0:
			done++
		case status.State.Terminated != nil:
			failed++
		}
	}
	n := len(p.containers)
	switch {
	case done == n:
		s.Phase = corev1.PodSucceeded
	case done+failed == n:
		s.Phase = corev1.PodFailed
	case done+failed+running == n:
		s.Phase = corev1.PodRunning
	}
	message := ""
	if p.setupErr != nil {
		message = p.setupErr.Error()
		s.Message = message
	}
	for _, c := range []struct {
		kind corev1.PodConditionType
		met  bool
	}{
		{corev1.PodScheduled, true},
		{corev1.PodReadyToStartContainers, addr != ""},
		{corev1.PodInitialized, true},
		{corev1.ContainersReady, ready},
		{corev1.PodReady, ready},
	} {
		s.Conditions = append(s.Conditions, newPodCondition(c.kind, c.met, message, previous.Conditions))
	}
	return s
}

func newPodCondition(
	kind corev1.PodConditionType, met bool, message string, previous []corev1.PodCondition,
) corev1.PodCondition {
	c := corev1.PodCondition{Type: kind, Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now()}
	if !met {
		c.Status = corev1.ConditionFalse
		c.Message = message
	}
	for _, b := range previous {
		if b.Type == kind && b.Status == c.Status {
			c.LastTransitionTime = b.LastTransitionTime
		}
	}
	return c
}

// status returns the container's current status. The caller must hold c.pod.mu.
func (c *container) status(object *corev1.Pod) corev1.ContainerStatus {
	s := corev1.ContainerStatus{
		Name:         c.spec.Name,
		Image:        c.spec.Image,
		ImageID:      c.spec.Image,
		RestartCount: c.restartCount,
		Ready:        c.ready,
		Started:      &c.startupProbePassed,
		ContainerID:  "process://" + string(object.UID) + "/" + c.spec.Name,
	}
	started := c.startupProbePassed
	s.Started = &started
	switch {
	case c.pod.isMirrorPod:
		always := true
		s.Ready = true
		s.Started = &always
		s.State.Running = &corev1.ContainerStateRunning{StartedAt: object.CreationTimestamp}
	case c.process != nil:
		s.State.Running = &corev1.ContainerStateRunning{StartedAt: metav1.NewTime(c.lastStateChangeTime)}
	case c.imagePullFailure != nil:
		s.State.Waiting = c.imagePullFailure
	case c.processStartErrorMessage != "":
		s.State.Waiting = &corev1.ContainerStateWaiting{Reason: "RunContainerError", Message: c.processStartErrorMessage}
	case c.lastTermination == nil:
		s.State.Waiting = &corev1.ContainerStateWaiting{Reason: "ContainerCreating"}
	case c.pod.stopping || object.Spec.RestartPolicy == corev1.RestartPolicyNever,
		object.Spec.RestartPolicy == corev1.RestartPolicyOnFailure && c.lastTermination.ExitCode == 0:
		s.State.Terminated = c.lastTermination
	default:
		s.State.Waiting = &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}
	}
	if s.State.Terminated == nil && c.lastTermination != nil {
		s.LastTerminationState.Terminated = c.lastTermination
	}
	return s
}
