package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Restarts back off exponentially, as in a kubelet, but with delays short
// enough for tests.
const (
	firstRestartBackoff = 500 * time.Millisecond
	maxRestartBackoff   = 5 * time.Second
)

// A container is one container of a pod. The fields after spec are guarded by
// pod.mu.
type container struct {
	pod  *pod
	spec *corev1.Container

	process                  *process
	lastStateChangeTime      time.Time // when the process started or last exited
	startupProbePassed       bool
	ready                    bool
	restartCount             int32
	lastTermination          *corev1.ContainerStateTerminated
	processStartErrorMessage string
	imagePullFailure         *corev1.ContainerStateWaiting // set if the image cannot be pulled
}

func (c *container) rootDir() string { return filepath.Join(c.pod.dir, "roots", c.spec.Name) }

// supervise runs the container and restarts it according to the pod's restart
// policy. It returns when the pod is stopped or ctx is done.
func (c *container) supervise(ctx context.Context) {
	if !c.pullImage(ctx) {
		return
	}
	for backoff := firstRestartBackoff; ; backoff = min(2*backoff, maxRestartBackoff) {
		code, err := c.runUntilExit(ctx)
		if err != nil {
			c.pod.runner.Logf("pod %s/%s: container %s: %v", c.pod.namespace, c.pod.name, c.spec.Name, err)
		}
		policy := c.pod.downwardValues().pod.Spec.RestartPolicy
		restart := policy == corev1.RestartPolicyAlways ||
			(policy == corev1.RestartPolicyOnFailure && (code != 0 || err != nil))
		if !restart {
			select {
			case <-ctx.Done():
			case <-c.pod.stopRequested:
			}
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-c.pod.stopRequested:
			return
		case <-time.After(backoff):
		}
		c.pod.mu.Lock()
		c.restartCount++
		c.pod.mu.Unlock()
	}
}

// pullImage simulates the image pull and reports whether the container may
// start. It waits for the image's PullDuration. For an unknown image, it
// reports ErrImagePull and then ImagePullBackOff until the pod is deleted, as a
// kubelet does.
func (c *container) pullImage(ctx context.Context) bool {
	wait := func(done <-chan time.Time) bool {
		select {
		case <-ctx.Done():
			return false
		case <-c.pod.stopRequested:
			return false
		case <-done:
			return true
		}
	}
	image, err := c.pod.runner.lookupImage(c.spec.Image)
	if err == nil {
		return wait(time.After(image.PullDuration))
	}
	fail := func(reason, message string) {
		c.pod.mu.Lock()
		c.imagePullFailure = &corev1.ContainerStateWaiting{Reason: reason, Message: message}
		c.pod.mu.Unlock()
		c.pod.notifyStatusChanged()
	}
	fail("ErrImagePull", err.Error())
	if wait(time.After(firstRestartBackoff)) {
		fail("ImagePullBackOff", fmt.Sprintf("Back-off pulling image %q: %v", c.spec.Image, err))
		wait(nil)
	}
	return false
}

// runUntilExit starts the container's process and returns its exit code when it
// exits. It terminates the process if the pod is stopped or a startup or
// liveness probe fails.
func (c *container) runUntilExit(ctx context.Context) (code int, err error) {
	p, err := c.start()
	c.pod.mu.Lock()
	c.process = p
	c.lastStateChangeTime = time.Now()
	c.processStartErrorMessage = ""
	if err != nil {
		c.processStartErrorMessage = err.Error()
	}
	c.pod.mu.Unlock()
	c.pod.notifyStatusChanged()
	if err != nil {
		return 0, err
	}

	probing, cancel := context.WithCancel(ctx)
	defer cancel()
	unhealthy := c.startProbes(probing)
	var exit ContainerExit
	select {
	case <-p.done:
	case <-ctx.Done():
		p.kill()
	case err = <-unhealthy:
		c.pod.runner.Logf("pod %s/%s: restarting container %s: %v", c.pod.namespace, c.pod.name, c.spec.Name, err)
		c.terminate(p, time.Duration(corev1.DefaultTerminationGracePeriodSeconds)*time.Second)
	case <-c.pod.stopRequested:
		began := time.Now()
		c.pod.mu.Lock()
		grace := c.pod.gracePeriod
		c.pod.mu.Unlock()
		c.terminate(p, grace)
		exit = ContainerExit{SignaledAt: began, ShutdownDuration: time.Since(began)}
	}
	<-p.done
	exit.Code = p.exitCode
	c.recordExit(exit)
	return p.exitCode, err
}

// terminate sends SIGTERM to p, and kills p if it has not exited after the
// grace period.
func (c *container) terminate(p *process, grace time.Duration) {
	p.signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(grace):
		p.kill()
	}
}

// recordExit updates the container's state after its process has exited.
func (c *container) recordExit(exit ContainerExit) {
	now := time.Now()
	if c == c.pod.containers[0] {
		c.pod.runner.mu.Lock()
		c.pod.runner.lastContainerExitByPod[c.pod.namespace+"/"+c.pod.name] = exit
		c.pod.runner.mu.Unlock()
	}
	c.pod.mu.Lock()
	reason := "Completed"
	if exit.Code != 0 {
		reason = "Error"
	}
	c.lastTermination = &corev1.ContainerStateTerminated{
		ExitCode:   int32(exit.Code),
		Reason:     reason,
		StartedAt:  metav1.NewTime(c.lastStateChangeTime),
		FinishedAt: metav1.NewTime(now),
	}
	c.process = nil
	c.lastStateChangeTime = now
	c.startupProbePassed = false
	c.ready = false
	c.pod.mu.Unlock()
	c.pod.notifyStatusChanged()
}

// startProbes starts the container's probes, which keep its readiness up to
// date. The returned channel receives an error when the container must be
// restarted.
func (c *container) startProbes(ctx context.Context) <-chan error {
	restart := make(chan error, 1)
	requestRestart := func(err error) {
		select {
		case restart <- err:
		default:
		}
	}
	ip := c.pod.downwardValues().podIP.String()
	set := func(field *bool, value bool) {
		c.pod.mu.Lock()
		*field = value
		c.pod.mu.Unlock()
		c.pod.notifyStatusChanged()
	}
	afterStart := func() {
		set(&c.startupProbePassed, true)
		if probe := c.spec.ReadinessProbe; probe != nil {
			go watchProbe(ctx, probe, ip, c.spec, func(healthy bool, _ error) { set(&c.ready, healthy) })
		} else {
			set(&c.ready, true)
		}
		if probe := c.spec.LivenessProbe; probe != nil {
			go watchProbe(ctx, probe, ip, c.spec, func(healthy bool, err error) {
				if !healthy {
					requestRestart(fmt.Errorf("liveness probe failed: %w", err))
				}
			})
		}
	}
	if probe := c.spec.StartupProbe; probe != nil {
		starting, started := context.WithCancel(ctx)
		go watchProbe(starting, probe, ip, c.spec, func(healthy bool, err error) {
			started() // the startup probe stops on either result
			if healthy {
				afterStart()
			} else {
				requestRestart(fmt.Errorf("startup probe failed: %w", err))
			}
		})
	} else {
		afterStart()
	}
	return restart
}

// start rebuilds the container's root directory and starts the process in it.
func (c *container) start() (*process, error) {
	spec, err := c.prepareProcess()
	if err != nil {
		return nil, err
	}
	log, err := c.pod.runner.openLog(c.pod.namespace, c.pod.name)
	if err != nil {
		return nil, err
	}
	p, err := spec.start(c.pod.sandbox, nil, log, log)
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	go func() {
		<-p.done
		_ = log.Close() // all output has been written
	}()
	return p, nil
}

// prepareProcess computes the container's process specification and mounts its
// root directory.
func (c *container) prepareProcess() (processSpec, error) {
	image, err := c.pod.runner.lookupImage(c.spec.Image)
	if err != nil {
		return processSpec{}, err
	}
	a := c.pod.downwardValues()
	env, lookup, err := c.environment(a, image)
	if err != nil {
		return processSpec{}, err
	}
	s := processSpec{rootDir: c.rootDir(), env: env, workingDir: c.spec.WorkingDir, hostname: a.pod.Name}
	if s.workingDir == "" {
		s.workingDir = "/"
	}
	s.uid, s.gid = containerUser(a.pod, c.spec)
	words := image.Entrypoint
	if len(c.spec.Command) > 0 {
		words = c.spec.Command
	}
	for _, word := range words {
		s.argv = append(s.argv, expandVariables(word, lookup))
	}
	for _, word := range c.spec.Args {
		s.argv = append(s.argv, expandVariables(word, lookup))
	}

	if err := unmountRootFS(s.rootDir); err != nil {
		return processSpec{}, err
	}
	volumes := map[string]string{}
	for _, v := range a.pod.Spec.Volumes {
		volumes[v.Name] = c.pod.volumeDir(v.Name)
	}
	hosts := c.pod.runner.ExtraHostsEntries + fmt.Sprintf("%s %s\n", a.podIP, a.pod.Name)
	return s, mountRootFS(s.rootDir, image, c.spec, volumes, hosts, c.pod.runner.resolvConf(a.pod.Namespace))
}

// environment returns the container's environment variables and a function that
// looks one up by name. It resolves them in order, so that later variables can
// refer to earlier ones.
func (c *container) environment(
	a downwardAPI, image Image,
) (env []string, lookup func(string) (string, bool), err error) {
	if len(c.spec.EnvFrom) > 0 {
		return nil, nil, errors.New("envFrom is not supported by the pod runner")
	}
	values := map[string]string{}
	lookup = func(name string) (string, bool) {
		v, ok := values[name]
		return v, ok
	}
	env = slices.Concat([]string{defaultPathEnv, "HOSTNAME=" + a.pod.Name, "HOME=/"},
		c.pod.runner.ContainerEnv, image.Env)
	for _, e := range c.spec.Env {
		value := expandVariables(e.Value, lookup)
		if from := e.ValueFrom; from != nil {
			switch {
			case from.FieldRef != nil:
				value, err = a.resolveFieldRef(from.FieldRef.FieldPath)
			case from.ResourceFieldRef != nil:
				value, err = a.resolveResourceFieldRef(c.spec, from.ResourceFieldRef)
			default:
				err = errors.New("only fieldRef and resourceFieldRef are supported by the pod runner")
			}
			if err != nil {
				return nil, nil, fmt.Errorf("env %s: %w", e.Name, err)
			}
		}
		values[e.Name] = value
		env = append(env, e.Name+"="+value)
	}
	// A process may use either value of a duplicated variable, so keep only the
	// last.
	return dedupeEnv(env), lookup, nil
}

func dedupeEnv(env []string) []string {
	last := map[string]int{}
	for i, kv := range env {
		name, _, _ := strings.Cut(kv, "=")
		last[name] = i
	}
	kept := env[:0:0]
	for i, kv := range env {
		if name, _, _ := strings.Cut(kv, "="); last[name] == i {
			kept = append(kept, kv)
		}
	}
	return kept
}

func (c *container) killProcess() error {
	c.pod.mu.Lock()
	defer c.pod.mu.Unlock()
	if c.process == nil {
		return fmt.Errorf("container %s is not running", c.spec.Name)
	}
	c.process.kill()
	return nil
}
