package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// DefaultVerifyTime is how long a command watches the traffic that it has
// moved. It is short because requests may be failing meanwhile.
const DefaultVerifyTime = 3 * time.Second

// settleTime is the pause before the traffic is watched. Unless both waypoints
// are configured during a move, its first requests can fail harmlessly.
const settleTime = time.Second

// shareMargin is how much the failing share of a Service's requests may grow
// before the move is blamed. The samples are short, so their shares vary.
const shareMargin = 0.25

// proxyCauses are the failure causes that any waypoint has, but that a client which
// talks to the application directly does not meet. An example is HTTP/1.0.
var proxyCauses = []failures.Cause{
	failures.BadRequest, failures.ServerFirst, failures.UpgradeRefused, failures.BadAnswer, failures.WrongProtocol,
}

// Run executes steps, which act on the named waypoint. If they send it traffic,
// Run then watches that traffic for the duration watch and returns what it saw.
// If requests fail because of the move, or if a setting would lift a denial of
// traffic that has left Envoy, Run moves the traffic back and returns an error. If
// something undoes an edit before Run ends, the error is an [UndoneError].
func (sn *Snapshot) Run(
	ctx context.Context, k kubectl.Command, waypoint string, steps []KubectlStep, watch time.Duration,
	out, log io.Writer,
) (verdict Verdict, err error) {
	w := waypointRef{sn.namespaceName(), waypoint}
	m := sn.findMovedTraffic(w, steps)
	if watch > 0 {
		m.sampleBefore(ctx, k, watch, log)
	}
	m.start = time.Now()
	edits := &editLog{kubectl: k}
	err = runSteps(ctx, k, steps, edits, out, log)

	var caused error
	if err == nil && len(m.undo)+len(m.leftEnvoy) > 0 {
		err = edits.during(ctx, func(ctx context.Context) (err error) {
			verdict, caused, err = m.verify(ctx, k, w, watch, log)
			return err
		})
	}
	if err == nil {
		err = edits.check(ctx)
	}

	// An undone edit comes first, because it also makes requests fail at the waypoint.
	undone, isUndone := errors.AsType[*UndoneError](err)
	_, isDenial := errors.AsType[skippableError](caused)
	switch {
	case isUndone && undone.affectsProtection() && len(m.undo) > 0:
		return Verdict{}, m.restore(ctx, k, err, log)
	case isUndone:
		return Verdict{}, err
	case isDenial:
		err = fmt.Errorf("%w%s", m.toEnvoy.restore(ctx, k, caused, log), adviceToKeep(caused))
	case caused != nil:
		err = m.restore(ctx, k, caused, log)
	}

	if advice := sn.OpenConnectionAdvice(waypoint, steps); err == nil && advice != "" {
		verdict.limit(notVerified, advice)
	}
	if ctx.Err() != nil {
		return Verdict{}, errors.New("interrupted, possibly between two steps: run the command again to finish the change")
	}
	return verdict, err
}

// movedTraffic is the traffic that a plan sends to a waypoint.
type movedTraffic struct {
	services []string // as NAME.NAMESPACE.svc
	direct   []string // those of them that had no waypoint
	pods     bool
	from     []waypointRef
	reversal
	// before is the traffic of the previous waypoints just before the move.
	before trafficdiff.Sample
	start  time.Time

	// leftEnvoy has the hosts of the traffic that came from Envoy. A denial moves only
	// that back, because a Service would lose its policies with its first waypoint.
	leftEnvoy []string
	toEnvoy   reversal
	// awaitsDenials is true if the watch must last for sparseRounds.
	awaitsDenials bool
}

// A reversal is a way back from a move.
type reversal struct {
	undo    []KubectlStep
	outcome string // of undo, for the user
}

// findMovedTraffic returns the traffic that steps add to the waypoint w.
func (sn *Snapshot) findMovedTraffic(w waypointRef, steps []KubectlStep) (m movedTraffic) {
	var records []KubectlStep
	add := func(o *kubeObject, host string, undo KubectlStep) {
		m.undo = append(m.undo, undo)
		if sn.hasWaypoint(o) && m.addIfEnvoy(sn, sn.effectiveWaypoint(o), host) {
			m.toEnvoy.undo = append(m.toEnvoy.undo, undo)
			records = append(records, sn.recordLabelSteps(o)...)
		}
	}
	for _, step := range steps {
		if step.undo != nil {
			m.pods = true
			add(step.movedPod, problems.PodIPs, *step.undo)
		}
	}

	before, after := sn.objects(), sn.objectsAfter(steps)
	share := func(s objectSet, key string) int {
		canary, percent := sn.canaryOf(s, key)
		switch {
		case canary == w:
			return percent
		case stringAt(s[key], "metadata", "labels", useWaypointLabel) == w.name:
			return 100 - percent
		}
		return 0
	}
	var canaries []*kubeObject
	for i := range sn.Services {
		s := &sn.Services[i]
		key := s.key()
		if share(after, key) <= share(before, key) {
			continue
		}
		host := s.Metadata.Name + "." + s.Metadata.Namespace + ".svc"
		m.services = append(m.services, host)
		if !sn.hasWaypoint(s) {
			m.direct = append(m.direct, host)
		}
		add(s, host, patchStep(s, jsonObject{"metadata": s.waypointMetadata()}))
		if old := sn.fallbackWaypoint(s, w); old != noWaypoint && !slices.Contains(m.from, old) {
			m.from = append(m.from, old)
		}
		if share(before, key) > 0 {
			canaries = append(canaries, s)
		}
	}

	advice := sn.adviseEndOfCanary(w, canaries)
	m.outcome = "The labels were restored" + advice
	m.toEnvoy.outcome = m.outcome
	if len(m.toEnvoy.undo) < len(m.undo) {
		// The account keeps using w, so a repeated command would skip the restored labels.
		m.toEnvoy.undo = append(m.toEnvoy.undo, records...)
		m.toEnvoy.outcome = "The labels were restored, except for the traffic that did not come from Envoy" + advice
	}
	if accounts := sn.accountsAtZero(w); len(accounts) > 0 && len(m.undo) > 0 {
		record := zeroPercentStep(sn.gatewayService(w), accounts)
		m.undo = append(m.undo, record)
		m.toEnvoy.undo = append(m.toEnvoy.undo, record)
	}

	// If w itself leaves Envoy, its image takes all of its traffic back.
	for _, r := range findRestarts(steps) {
		getsGowaypoint := r.waypoint == w && r.newImage != nil && !waypointpod.RunsEnvoy(*r.newImage)
		if getsGowaypoint && m.addIfEnvoy(sn, w, "") {
			m.toEnvoy = sn.imageReversal(w)
		}
	}
	return m
}

// addIfEnvoy reports whether the waypoint old has a ready Envoy to return to, and if so
// records that the traffic for host leaves it.
func (m *movedTraffic) addIfEnvoy(sn *Snapshot, old waypointRef, host string) bool {
	proxies, _ := sn.readProxiesOf(old) // the plan has reported an error
	if !slices.ContainsFunc(proxies, (*proxyStatus).isReadyEnvoy) {
		return false
	}
	m.leftEnvoy = append(m.leftEnvoy, host)
	m.awaitsDenials = m.awaitsDenials || slices.ContainsFunc(proxies, (*proxyStatus).hasStricterRule)
	return true
}

// imageReversal returns the way back to the image that the waypoint w requests today.
func (sn *Snapshot) imageReversal(w waypointRef) reversal {
	g := sn.findGateway(w.name)
	image := g.Metadata.Annotations[proxyImageAnnotation]
	previous := jsonObject{proxyImageAnnotation: lookupPath(g.decode(), "metadata", "annotations", proxyImageAnnotation)}
	return reversal{[]KubectlStep{annotateStep(g, previous), sn.waitImageStep(w, &image)}, "The previous image was restored"}
}

// adviseEndOfCanary returns a line with the command that takes the Services off their
// canary w, or "" if there are none.
func (sn *Snapshot) adviseEndOfCanary(w waypointRef, services []*kubeObject) string {
	for _, account := range slices.Concat(sn.accountsOf(w), sn.serviceAccounts()) {
		isOutside := func(s *kubeObject) bool { return !sn.runsAs(s, account) }
		if len(services) > 0 && !slices.ContainsFunc(services, isOutside) {
			return "\nThe canary keeps its previous share of the traffic. To move that back too, run: " +
				sn.kubectl.WaypointCommandLine("canary", "0%", "--name", w.name, "--service-account", account, "-n", w.namespace, "--yes")
		}
	}
	return ""
}

// includes reports whether a request to the Service with the given host may be
// part of m. The host is empty for a request to a pod or an unknown address.
func (m *movedTraffic) includes(host string) bool {
	return host == "" || slices.ContainsFunc(m.services, func(s string) bool { return strings.HasPrefix(host, s) })
}

// dependsOnWaypoint reports whether another waypoint, or the lack of one, may have
// spared the requests the failure f.
func (m *movedTraffic) dependsOnWaypoint(f *diagnosis.FailureCount) bool {
	wasDirect := slices.ContainsFunc(m.direct, func(s string) bool { return strings.HasPrefix(f.Service, s) })
	return trafficdiff.HasWaypointCause(f) || (wasDirect && slices.Contains(proxyCauses, f.Cause))
}

// sampleBefore watches the previous waypoints that may be failing already. It
// ignores errors, because without evidence the move is blamed for a failure.
func (m *movedTraffic) sampleBefore(ctx context.Context, k kubectl.Command, watch time.Duration, log io.Writer) {
	for _, old := range m.from {
		s, _ := sampleWaypoint(ctx, k, old, 0)
		if !s.MayBeFailing() {
			continue
		}
		fmt.Fprintf(log, "watching waypoint %s for %v, because it has recent failures\n", old, watch)
		s, _ = sampleWaypoint(ctx, k, old, watch)
		m.before = append(m.before, s...)
	}
}

// verify watches the waypoint w in rounds of the duration watch. It returns either a
// verdict, or the reason to move back.
func (m *movedTraffic) verify(
	ctx context.Context, k kubectl.Command, w waypointRef, watch time.Duration, log io.Writer,
) (verdict Verdict, caused, err error) {
	if watch == 0 {
		return Verdict{confidence: nothingVerified, isSkipped: true}, nil, nil
	}
	total := watch
	if m.awaitsDenials {
		total *= sparseRounds
	}
	fmt.Fprintf(log, "watching the traffic of waypoint %s for %v\n", w, total)
	if err := sleep(ctx, settleTime); err != nil {
		return Verdict{}, nil, err
	}

	var s trafficdiff.Sample
	for watched := watch; watched <= total; watched += watch {
		round, unread := sampleWaypoint(ctx, k, w, watch)
		s = append(s, round...)
		if len(m.undo) > 0 { // otherwise, only the image has changed
			verdict, caused = m.judge(s, w, watched)
		}
		caused = cmp.Or(caused, deniedSinceEnvoy(round, w, m.start, m.leftEnvoy...))
		if caused != nil {
			return Verdict{}, caused, nil
		}
		if unread != nil {
			return Verdict{observed: fmt.Sprintf("cannot read the counters of waypoint %s: %s", w, oneLine(unread))}, nil, nil
		}
	}
	if m.pods {
		verdict.caveats = append(verdict.caveats, "traffic to pod IPs moves as the pods restart, and was not verified")
	}
	return verdict, nil, nil
}

// judge returns either a verdict on the traffic s of the new waypoint w, or a
// failure that the move has caused.
func (m *movedTraffic) judge(s trafficdiff.Sample, w waypointRef, watch time.Duration) (verdict Verdict, caused error) {
	for _, f := range s.Faults(m.dependsOnWaypoint) {
		if !m.includes(f.Service) {
			continue
		}
		// Two no_service failures may concern different addresses.
		before := m.before.Share(&f)
		if before == 0 || s.Share(&f) > before+shareMargin || f.Cause == failures.NoService {
			return Verdict{}, fmt.Errorf("requests fail at waypoint %s with %s: %s\n%s", w, f.Cause, f.Reason, f.TroubleshootingHint)
		}
		verdict.observed = fmt.Sprintf("requests fail with %s, as they did before the move: %s", f.Cause, f.Reason)
	}
	if !verdict.isZero() {
		return verdict, nil
	}

	var served uint64
	var unseen []string
	for _, service := range m.services {
		n := s.Served(func(host string) bool { return strings.HasPrefix(host, service) })
		if n == 0 {
			unseen = append(unseen, service)
		}
		served += n
	}
	if served == 0 {
		verdict.confidence = nothingVerified
		verdict.observed = fmt.Sprintf("waypoint %s completed no request or connection to a moved Service in %v", w, watch)
		if failed := m.failures(s); len(failed) > 0 {
			verdict.observed += fmt.Sprintf("; requests failed with %s: %s", failed[0].Cause, failed[0].Reason)
		}
		return verdict, nil
	}

	var doubts []string
	if len(unseen) > 0 {
		doubts = append(doubts, "it completed none to "+strings.Join(unseen, ", "))
	}
	for _, f := range m.failures(s) {
		if m.dependsOnWaypoint(&f) {
			doubts = append(doubts, fmt.Sprintf("some failed during the move with %s: %s", f.Cause, f.Reason))
			break
		}
	}
	handled := fmt.Sprintf("waypoint %s handled %s in %v", w,
		plural.Count(served, "request or connection", "requests and connections"), watch)
	if len(doubts) > 0 {
		return Verdict{confidence: partlyVerified, observed: handled + ", but " + strings.Join(doubts, ", and ")}, nil
	}

	verdict = Verdict{confidence: verified, observed: handled + ", and none of them failed because of the move"}
	if len(m.from) > 0 {
		verdict.caveats = []string{"open connections to the old waypoint were not checked"}
	}
	return verdict, nil
}

// failures returns the failures of the moved traffic since the move began,
// including those that stopped before s. It compares ages, because a replica's
// clock may differ from the local one.
func (m *movedTraffic) failures(s trafficdiff.Sample) (out []diagnosis.FailureCount) {
	for i := range s {
		top := &s[i].Last
		for _, f := range top.FailureCounts {
			if m.includes(f.Service) && top.TakenAt.Sub(f.LastFailureAt) <= time.Since(m.start) {
				out = append(out, f)
			}
		}
	}
	return out
}

// restore runs r because of failure, and returns that with the outcome.
func (r *reversal) restore(ctx context.Context, k kubectl.Command, failure error, log io.Writer) error {
	// An interruption must not leave the traffic where it fails.
	if err := RunKubectlSteps(context.WithoutCancel(ctx), k, r.undo, log, log); err != nil {
		return fmt.Errorf("%w\nThe change could not be undone, so run \"waypoint canary 0%%\": %w", failure, err)
	}
	_ = sleep(ctx, propagationDelay)
	return fmt.Errorf("%w\n%s", failure, r.outcome)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
