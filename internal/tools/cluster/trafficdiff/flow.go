package trafficdiff

import (
	"fmt"
	"math"
)

// This file compares the outcomes of one client's requests to one Service. A share is
// the fraction of those requests that are unsuccessful.
//
// A flow undoes a switch only if four things hold: its share has risen by more than
// it normally varies, the G-test (evidence.go) rules out chance, the failures
// began with the switch, and the successful requests have not merely paused.
//
// The G-test assumes that requests fail independently, but real failures come in bursts.
// The other factors allow for that. They are empirical: TestVerdictOnGeneratedTraffic
// measures how many healthy switches they undo, and how many faults they miss.

const (
	// targetLoss is the rise in a share that a watch is long enough to find.
	targetLoss = 0.1
	// enoughRequests successes in a row rule out targetLoss with 95% confidence,
	// because 0.9³⁰ is less than 0.05.
	enoughRequests = 30
	// ampleRequests successes in a row do the same for a fifth of targetLoss, so failures
	// that began before the switch would have shown among them.
	ampleRequests = 5 * enoughRequests

	// drift is the fraction by which a share or a rate may differ between rounds.
	// With enough requests, any drift would be significant.
	drift = 0.3
	// smallDrift takes its place in the decisions that cannot undo a switch.
	smallDrift = drift / 2
	// minTolerance is the rise that is accepted in a flow that has never failed.
	minTolerance = 0.01

	// strayFailures is how many failures of a new kind raise no doubt, however
	// significant they are. Replacing the pods can itself fail a request or two.
	strayFailures = 2
	// lossMargin is by how many standard errors a rise must be below targetLoss before
	// the watch ends. Two would do for independent failures.
	lossMargin = 5
)

// tolerance returns by how much a share may rise for good. It may double, plus
// minTolerance, but must stay well below the loss that the watch has to find.
func tolerance(share float64) float64 { return min(minTolerance+share, targetLoss/2) }

// usualDrift returns by how much the mean of a share over some rounds may differ
// without any change.
func usualDrift(share, rounds float64) float64 {
	// A share above one half has less room to rise, and none at 100%.
	room := min(1, 2*(1-share))
	return drift * share * room / math.Sqrt(rounds)
}

// A record is what the old or the new pods have counted: since their start, and
// while they were watched.
type record struct{ all, watched count }

// isOutdated reports whether the watched requests contradict the totals, because
// an incident has ended or begun.
func (r record) isOutdated() bool {
	change := math.Abs(r.watched.share() - r.all.share())
	return change > smallDrift*r.all.share() && shareEvidence(r.all, r.watched) > weakEvidence
}

// usual returns the best measure of the current share.
func (r record) usual() count {
	if r.isOutdated() {
		return r.watched
	}
	return r.all
}

// A flow is the traffic of one client to one Service, or of all of its clients.
type flow struct {
	id            flowID
	before, after record
	recent        count // see [period]
	// expected is what after.watched would be if the rates had not changed.
	expected count
	// mix is the share that a Service has if each of its clients keeps its own.
	mix float64
}

// lostDenials reports whether requests that were denied seem to succeed now.
func (f *flow) lostDenials() bool {
	was := record{f.before.all.denials(), f.before.watched.denials()}.usual()
	is := f.after.all.denials()
	switch {
	case f.after.all.good() == 0:
		return false
	case f.before.all.good() == 0:
		return f.before.all.denied > 0
	case is.bad == 0:
		// If none is recent, they have ended, unless the client hardly called then.
		expectedDenials := was.share() * (is.total - f.recent.total)
		wasIdle := f.recent.total < enoughRequests && expectedDenials > 1
		return f.recent.denied > 0 || was.share() >= targetLoss || wasIdle
	}

	// The share alone also falls if the client sends more requests that are allowed.
	shareFell := is.share() < was.share()*(1-smallDrift) && shareEvidence(was, is) > someEvidence
	rateFell := f.after.watched.denied <= f.expected.denied*(1-smallDrift)
	return shareFell && rateFell
}

// novelFailures returns the requests in after, with only those as unsuccessful that
// failed in a way that the old pods have never counted.
func (f *flow) novelFailures(after count) count {
	novel := count{total: after.total}
	if f.before.all.denied == 0 {
		novel.bad += after.denied
	}
	if f.before.all.bad == f.before.all.denied {
		novel.bad += after.bad - after.denied
	}
	return novel
}

// hasNovelFailures reports whether more of the requests in after failed in a new way
// than chance explains.
func (f *flow) hasNovelFailures(after count) bool {
	novel := f.novelFailures(after)
	noneBefore := count{total: f.before.all.total}
	return novel.bad > strayFailures && shareEvidence(noneBefore, novel) > someEvidence
}

// beganWithSwitch reports whether the failures in after cannot have begun shortly
// before the switch. The totals do not show when their failures happened.
func (f *flow) beganWithSwitch(after count) bool {
	watched := f.before.watched
	areMostlyNovel := f.novelFailures(after).bad > after.bad/2
	exceedWatched := after.share() > watched.share() && shareEvidence(watched, after) > strongEvidence
	return areMostlyNovel || exceedWatched || watched.total > ampleRequests
}

// hasPaused reports whether the successful requests have paused while the others
// go on, which also raises the share of failures.
func (f *flow) hasPaused() bool {
	requestsFell := f.after.watched.total < f.expected.total*(1-drift)
	failuresAreSteady := f.after.watched.bad < f.expected.bad*(1+drift)
	return requestsFell && failuresAreSteady
}

// compareOutcomes judges a flow whose requests have reached the new pods.
func (c *comparison) compareOutcomes(f *flow) finding {
	was, is := f.before.usual(), f.after.all
	out := finding{flow: f.id, result: resultDoubt, pending: true}
	out.text = fmt.Sprintf("%s: %s unsuccessful before, %s after", f.id, was, is)
	if !c.complete {
		// The first connections to a new pod are not typical. To be safe, take the
		// requests that are still with the old pods for successes.
		is.total += max(f.expected.total-f.after.watched.total, 0)
	}

	// The rise must be both large and significant. With many requests a harmless rise is
	// significant, and with few a large one can be chance.
	rise := is.share() - max(was.share(), f.mix)
	isWorse := rise > max(tolerance(was.share()), usualDrift(was.share(), c.after.rounds))
	evidence := shareEvidence(was, is)
	isClear := is.bad > 1 && evidence > c.threshold // a single failure never is

	lostStatus := c.before.recent.get(f.id).statusMissingIn(c.after.all.get(f.id))
	isPatient := c.after.rounds < patientRounds
	switch {
	case was.total == 0:
		out.text = fmt.Sprintf("%s: nothing counted before, %s unsuccessful after", f.id, f.after.all)
		out.pending = is.total < enoughRequests && isPatient
		if !isWorse {
			out.result = resultPassed
		}
	case isWorse && isClear && f.beganWithSwitch(is) && !f.hasPaused():
		out.result = resultFailed
		out.pending = false
	case isWorse && evidence > someEvidence:
		out.text += "; it is not clear whether the switch is the cause"
	case lostStatus != 0 && c.isComplete(f.id) && f.after.all.good() > 0:
		out.doubtDenials("status %d occurred shortly before the switch, but in none of %.0f responses after",
			lostStatus, f.after.all.total)
	case f.lostDenials():
		out.doubtDenials("%s denied before, %s after", was.denials(), f.after.all.denials())
	case c.lostGRPCDenials(f.id):
		out.doubtDenials("Envoy seems to have denied some of its gRPC calls, but none was denied after")
	case f.hasNovelFailures(is):
		out.text += fmt.Sprintf("; %.0f failed in a way that none did before", f.novelFailures(is).bad)
	default:
		out.result = resultPassed
		needsMoreRequests := is.total < enoughRequests || f.novelFailures(is).bad > 0
		out.pending = isWorse || c.mayHideLoss(was, is, rise) || (needsMoreRequests && isPatient)
	}
	return out
}

// mayHideLoss reports whether the share of a flow may have risen by targetLoss, although
// the counts was and is show only the given rise. It returns false for a quiet flow,
// because more rounds would not settle that.
func (c *comparison) mayHideLoss(was, is count, rise float64) bool {
	isBusy := is.total >= enoughRequests*c.after.rounds
	if !isBusy || is.bad <= 0 {
		return false
	}

	shareWithLoss := min(was.share()+targetLoss, 1)
	standardError := math.Sqrt(shareWithLoss * (1 - shareWithLoss) / is.total)
	return rise+lossMargin*standardError > targetLoss
}
