package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// SwitchOptions configures [Switch.Run].
type SwitchOptions struct {
	// Watch is the length of each sample of the traffic before and after the
	// change. Zero skips them.
	Watch time.Duration
	// Force keeps the change even if the new pods fail a status check. Failing
	// requests still undo it.
	Force bool
	// Log receives progress messages.
	Log io.Writer
}

// A Verification is the result of a switch that stays in place.
type Verification struct {
	// Pods says which proxy the pods run.
	Pods string
	// Passed has a line for each check that passed, and Doubts has one for each
	// that lacks evidence.
	Passed, Doubts []string
	// NotChecked names what the traffic did not show, such as the clients that
	// called neither shortly before nor after the switch.
	NotChecked []string
}

// Verdict returns "verified", or "not verified" if there is any doubt.
func (v *Verification) Verdict() string {
	if len(v.Doubts) > 0 {
		return "not verified"
	}
	return "verified"
}

// String returns the result as one line, for the JSON output. Scripts rely on its
// first words, which are "verified" or "partly verified".
func (v *Verification) String() string {
	if len(v.Doubts) > 0 {
		return "partly verified: " + v.Pods + "; not verified: " + strings.Join(v.Doubts, "; ")
	}
	return "verified: " + v.Pods
}

// A switchRun is a [Switch] in progress. Its functions access the cluster.
type switchRun struct {
	*Switch
	SwitchOptions
	kubectl  kubectl.Command
	edit     func(context.Context, []KubectlStep) error
	edits    *editLog
	workload func(context.Context) (*waypointWorkload, error)
	// status uses the plan's snapshot unless fresh is true.
	status func(ctx context.Context, fresh bool) (*StatusReport, error)
	// sample watches the pods in watched for one round.
	sample  func(ctx context.Context, envoy bool) (trafficdiff.Sample, error)
	watched []replicas.Pod

	// These describe the waypoint before the change.
	old       waypointWorkload
	oldStatus *StatusReport
	// leftEnvoyAt is the time of the change, if that replaces Envoy.
	leftEnvoyAt time.Time

	traffic   *trafficdiff.Watch
	unchecked []string
	// reverted is true once all pods of a revert are ready. Nothing undoes it then.
	reverted bool
}

// Run changes the image, waits for the pods, and returns what it has verified.
// If the pods or their requests fail because of the change, or if ctx is
// canceled, Run restores the previous image and returns an error. A revert stays
// in place once its pods are ready. If something undoes the change before Run
// ends, the error is an [UndoneError]. Before the change, Run ends the cache that ctx
// may have from [kubectl.WithCache].
func (s *Switch) Run(ctx context.Context, k kubectl.Command, o SwitchOptions) (*Verification, error) {
	return s.newRun(k, o).run(ctx)
}

func (s *Switch) newRun(k kubectl.Command, o SwitchOptions) *switchRun {
	r := &switchRun{
		Switch:        s,
		SwitchOptions: o,
		kubectl:       k,
		edits:         &editLog{kubectl: k},
		traffic:       s.newWatch(o.Log),
		edit: func(ctx context.Context, steps []KubectlStep) error {
			return runKeepingOwners(ctx, k, steps[0], o.Log)
		},
		workload: func(ctx context.Context) (*waypointWorkload, error) {
			return readWaypointWorkload(ctx, k, s.waypoint)
		},
		status: func(ctx context.Context, fresh bool) (*StatusReport, error) {
			if !fresh {
				return s.cluster.status(ctx, s.waypoint.name)
			}
			return Status(ctx, k, s.waypoint.namespace, s.waypoint.name)
		},
	}
	var meters sync.Map // by pod
	r.sample = func(ctx context.Context, envoy bool) (trafficdiff.Sample, error) {
		read := func(pod string, get func(string) ([]byte, error)) (trafficdiff.Sample, error) {
			meter, _ := meters.LoadOrStore(pod, new(trafficdiff.Meter))
			return meter.(*trafficdiff.Meter).Sample(ctx, get, o.Watch, envoy)
		}
		return samplePods(ctx, k, s.waypoint.namespace, r.watched, read)
	}
	return r
}

func (r *switchRun) run(ctx context.Context) (v *Verification, err error) {
	err = r.readOldState(ctx)
	if ctx.Err() != nil {
		return nil, errors.New("interrupted; nothing was changed")
	} else if err != nil {
		return nil, err
	}
	if len(r.Steps) > 0 {
		err = r.edit(ctx, r.Steps)
		r.edits.add(&r.Steps[0])
	}
	if kubectl.IsForbidden(err) {
		return nil, err
	}
	advice := ""
	if err == nil {
		err = r.edits.during(ctx, func(ctx context.Context) (err error) {
			v, err = r.verify(ctx)
			return err
		})
		advice = adviceToKeep(err)
	}
	if err == nil {
		err = r.edits.check(ctx)
	}
	// The Gateway has what its manifest says, so restoring it would be one more edit to undo.
	if _, isUndone := errors.AsType[*UndoneError](err); isUndone {
		patch := strings.TrimSpace(ManifestChanges(r.Steps)[0].Patch)
		return nil, fmt.Errorf("%w\nCommit this to its manifest instead, and run the command again after the deployment:\n%s", err, patch)
	}
	if ctx.Err() != nil {
		err = errors.New("interrupted")
		advice = ""
	}
	switch {
	case err == nil:
		return v, nil
	case len(r.undo) == 0:
		return nil, fmt.Errorf("%w\nThe Gateway already requested this image, so nothing was changed", err)
	case r.reverted:
		return nil, fmt.Errorf("%w\nThe revert stays in place, because its pods became ready", err)
	}
	// An interruption must not leave an image in place that was not verified.
	return nil, fmt.Errorf("%w\n%s%s", err, r.restore(context.WithoutCancel(ctx)), advice)
}

// A skippableError is the failure of a check that a flag turns off.
type skippableError struct {
	error
	flag string
	// condition says when to use the flag, as the start of a sentence. It may be empty.
	condition string
}

// adviceToKeep returns a line that says how to keep a change in spite of err.
func adviceToKeep(err error) string {
	if _, isRegression := errors.AsType[*trafficdiff.RegressionError](err); isRegression {
		err = skippableError{error: err, flag: "--verify 0"}
	}
	if skippable, ok := errors.AsType[skippableError](err); ok {
		return "\n" + cmp.Or(skippable.condition, "To keep the new image anyway") + ", run the command again with " + skippable.flag
	}
	return "\nTo keep the new image anyway, commit the change that --dry-run prints"
}

// denyingFilterPattern matches the types of the filters, other than RBAC, that can
// respond with 401 or 403.
var denyingFilterPattern = lazyregexp.New(`filters\.http\.(\w*auth\w*|ext_proc|lua|wasm|golang|dynamic_modules|csrf)\.v3`)

func (r *switchRun) readOldState(ctx context.Context) error {
	w, err := r.workload(ctx)
	if err != nil {
		return err
	}
	r.old = *w
	if r.oldStatus, err = r.status(ctx, false); err != nil {
		return err
	}
	kubectl.EndCache(ctx) // all later reads look for a change
	if r.Watch == 0 || len(r.Steps) == 0 || w.readyPodCount() == 0 {
		return nil
	}
	fmt.Fprintf(r.Log, "watching the traffic of waypoint %s for at least %v before the change\n", r.waypoint, r.Watch)
	r.watched = w.pods
	r.traffic.FiltersDeny = slices.ContainsFunc(r.oldStatus.proxies, func(p *proxyStatus) bool {
		return p.policies == nil || p.policies.listeners == nil || denyingFilterPattern().Match(p.policies.listeners)
	})
	r.traffic.SampleBefore(func() trafficdiff.Round { return r.sampleRound(ctx, r.oldStatus.runsEnvoy()) })
	if r.oldStatus.runsEnvoy() && !r.toEnvoy {
		r.leftEnvoyAt = time.Now()
		mayDenyMore := slices.ContainsFunc(r.oldStatus.proxies, (*proxyStatus).hasStricterRule)
		if mayDenyMore && r.traffic.Before.HasSuccess() {
			r.traffic.MinRounds = sparseRounds
		}
	}
	return nil
}

func (r *switchRun) timeout() time.Duration { return cmp.Or(r.cluster.PodWaitTimeout, DefaultTimeout) }

// readiness returns the condition that the Deployment has followed the Gateway.
// Its image need not be the requested one, because a webhook may rewrite that.
func (r *switchRun) readiness() *readinessCheck {
	ready := &readinessCheck{waypoint: r.waypoint, timeout: r.timeout()}
	d := r.old.deployment
	switch {
	case d == nil:
	case r.to == "":
		if len(r.Steps) > 0 && (!d.usesImage("") || !d.isRolledOut() || !r.oldStatus.runsEnvoy()) {
			ready.replaced = d
		}
	case d.Spec.Template.Image() == r.to:
	case len(r.Steps) > 0 && d.Spec.Template.Metadata.Annotations[proxyImageAnnotation] != r.to:
		ready.replaced = d
	case d.Spec.Template.Metadata.Annotations[proxyImageAnnotation] != r.to:
		ready.requiredImage = &r.to
	}
	return ready
}

// verify waits for the new pods, and checks them and their traffic.
func (r *switchRun) verify(ctx context.Context) (*Verification, error) {
	ready := r.readiness()
	watchRollout := func(ctx context.Context) (*waypointWorkload, error) {
		w, err := r.workload(ctx)
		if err != nil || r.Watch == 0 || len(r.newPods(w)) == 0 || ready.evaluatePods(w).conditionMet {
			return w, err
		}
		round, err := r.sampleNewPods(ctx, w)
		if err != nil {
			return nil, err
		}
		// A pod that cannot be read now is reported later.
		if err := r.traffic.Judge(round); err != nil {
			return nil, err
		}
		return r.workload(ctx)
	}
	if err := ready.pollUntilMet(ctx, watchRollout, r.Log); err != nil {
		return nil, err
	}
	r.reverted = r.toEnvoy
	passed, doubts, err := r.watchTraffic(ctx)
	if err != nil {
		return nil, err
	}
	pods, more, err := r.checkPods(ctx)
	if err != nil {
		return nil, err
	}
	if len(more) == 0 {
		passed = append(passed, `the pods pass the checks of "waypoint status"`)
	}
	v := &Verification{Pods: pods, Passed: passed, Doubts: append(doubts, more...), NotChecked: r.unchecked}
	return v, r.checkNoCrash(ctx)
}

// checkPods checks that every pod runs the intended proxy, and passes the status
// checks that the old pods passed. It returns a description of the pods.
func (r *switchRun) checkPods(ctx context.Context) (pods string, doubts []string, err error) {
	report, err := r.status(ctx, true)
	if err == nil && len(report.failuresSince(r.oldStatus)) > 0 {
		// A pod can be ready shortly before its last resources arrive.
		if err = sleep(ctx, propagationDelay); err == nil {
			report, err = r.status(ctx, true)
		}
	}
	if err != nil {
		return "", nil, err
	}
	want := "gowaypoint"
	if r.toEnvoy {
		want = "Envoy"
	}
	read := 0
	for _, p := range report.proxies {
		if p.version == "" {
			doubts = append(doubts, "pod "+p.pod+" could not be queried")
			continue
		}
		if p.isEnvoy != r.toEnvoy {
			return "", nil, fmt.Errorf("pod %s does not run %s: "+
				"check the image, and that no ConfigMap in the Gateway's parametersRef and no admission webhook sets it", p.pod, want)
		}
		read++
	}
	if failed := report.failuresSince(r.oldStatus); len(failed) > 0 && !r.Force && !r.reverted {
		return "", nil, skippableError{error: fmt.Errorf("%s\n%s", failed[0].Message, failed[0].Hint), flag: "--force"}
	}
	for _, c := range report.Checks {
		if c.Result == Failed && c.Name != "failures" { // watchTraffic judges those
			doubts = append(doubts, `"waypoint status" fails: `+c.Message)
			break
		}
	}
	return fmt.Sprintf("waypoint %s runs %s in %d of %d pods", r.waypoint, want, read, len(report.proxies)), doubts, nil
}

// runsEnvoy reports whether a ready replica is known to run Envoy.
func (r *StatusReport) runsEnvoy() bool {
	return slices.ContainsFunc(r.proxies, func(p *proxyStatus) bool { return p.ready && p.isEnvoy })
}

// proxyChecks are the checks whose result can depend on a waypoint's image. The
// image and the traffic are verified separately.
var proxyChecks = []string{"proxy", "certificate", "istiod", "configuration", "extension", "policy"}

// failuresSince returns the checks of proxyChecks that fail in r but not in old.
func (r *StatusReport) failuresSince(old *StatusReport) (failed []StatusCheck) {
	withoutPods := func(r *StatusReport, text string) string {
		for _, p := range r.proxies {
			text = strings.ReplaceAll(text, p.pod, "")
		}
		return text
	}
	known := map[string]bool{}
	for _, c := range old.Checks {
		if c.Result == Failed {
			known[withoutPods(old, c.Message)] = true
		}
	}
	// Releases word a mistake differently, but give the same reason for it.
	for _, p := range old.proxies {
		for _, problem := range p.problems() {
			known[describeProblem(&problem)] = true
		}
	}
	isNew := func(c *StatusCheck) bool {
		if len(c.problems) > 0 {
			return slices.ContainsFunc(c.problems, func(p *problems.Problem) bool { return !known[describeProblem(p)] })
		}
		return !known[withoutPods(r, c.Message)]
	}
	for _, c := range r.Checks {
		if c.Result == Failed && slices.Contains(proxyChecks, c.Name) && isNew(&c) {
			failed = append(failed, c)
		}
	}
	return failed
}

// restoreAttempts allows for a second Ctrl-C, which also reaches kubectl, and for
// a brief outage of the API server.
const restoreAttempts = 3

// restore returns the Gateway to its previous image, and describes the outcome.
func (r *switchRun) restore(ctx context.Context) string {
	// Nothing is written first: Ctrl-C may have closed a pipe, and writing to it
	// would end the process.
	err := r.edit(ctx, r.undo)
	for attempt := 1; err != nil && attempt < restoreAttempts; attempt++ {
		time.Sleep(time.Second)
		err = r.edit(ctx, r.undo)
	}
	if err != nil {
		return fmt.Sprintf("The previous image could not be restored (%s). To restore it, run: %s", oneLine(err),
			r.undo[0].ShellCommand(r.kubectl))
	}
	fmt.Fprintf(r.Log, "restoring the previous image of waypoint %s\n", r.waypoint)
	image := ""
	if d := r.old.deployment; d != nil {
		image = d.Spec.Template.Image()
	}
	ready := readinessCheck{waypoint: r.waypoint, requiredImage: &image, timeout: r.timeout()}
	if err := ready.pollUntilMet(ctx, r.workload, r.Log); err != nil {
		return "The Gateway was restored, but " + err.Error()
	}
	return "The previous image was restored: " + image
}
