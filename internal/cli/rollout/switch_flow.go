package rollout

import (
	"fmt"
	"math"
)

// This file compares the outcomes of one client's requests to one Service.
// TestVerdictOnGeneratedTraffic measures what the constants achieve.

const (
	// targetLoss is the rise in a share that a watch is long enough to find.
	targetLoss = 0.1
	// enoughRequests successes in a row rule out targetLoss with 95% confidence.
	enoughRequests = 30
	// drift is the fraction by which a share or a rate may differ between rounds.
	// With enough requests, any drift would be significant.
	drift = 0.3
	// someEvidence, odds of 20 to 1, is enough for a doubt but not for a rollback.
	someEvidence = 3
)

// tolerance returns by how much a share may rise for good.
func tolerance(share float64) float64 { return min(0.01+share, targetLoss/2) }

// evidence returns the logarithm of the odds that the counts a and b are not in
// the proportion x to y.
func evidence(a, b, x, y float64) float64 {
	term := func(n, weight float64) float64 {
		if n <= 0 {
			return 0
		}
		return n * math.Log(n/(a+b)*(x+y)/weight)
	}
	return term(a, x) + term(b, y)
}

// difference returns the [evidence] that a and b have different shares.
func difference(a, b count) float64 {
	return evidence(a.bad, b.bad, a.total, b.total) + evidence(a.good(), b.good(), a.total, b.total)
}

// A record is what the old or the new pods have counted: since their start, and
// while they were watched.
type record struct{ all, watched count }

// isOutdated reports whether the watched requests contradict the totals, because
// an incident has ended or begun.
func (r record) isOutdated() bool {
	return math.Abs(r.watched.share()-r.all.share()) > drift/2*r.all.share() &&
		difference(r.all, r.watched) > someEvidence-1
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
		wasIdle := f.recent.total < enoughRequests && was.share()*(is.total-f.recent.total) > 1
		return f.recent.denied > 0 || was.share() >= targetLoss || wasIdle
	}
	return is.share() < was.share()*(1-drift/2) && difference(was, is) > someEvidence &&
		f.after.watched.denied <= f.expected.denied*(1-drift/2)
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

// beganWithSwitch reports whether the failures in after cannot have begun shortly
// before the switch. The totals do not show when their failures happened.
func (f *flow) beganWithSwitch(after count) bool {
	watched := f.before.watched
	areMostlyNovel := f.novelFailures(after).bad > after.bad/2
	exceedWatched := after.share() > watched.share() && difference(watched, after) > someEvidence+1
	return areMostlyNovel || exceedWatched || watched.total > 5*enoughRequests
}

// hasPaused reports whether the successful requests have paused while the others
// go on, which also raises the share of failures.
func (f *flow) hasPaused() bool {
	return f.after.watched.total < f.expected.total*(1-drift) && f.after.watched.bad < f.expected.bad*(1+drift)
}

// compareOutcomes judges a flow whose requests have reached the new pods.
func (c *trafficComparison) compareOutcomes(f *flow) finding {
	was, is := f.before.usual(), f.after.all
	out := finding{flow: f.id, result: Warning, pending: true}
	out.text = fmt.Sprintf("%s: %s unsuccessful before, %s after", f.id, was, is)
	if !c.complete {
		// The first connections to a new pod are not typical. To be safe, take the
		// requests that are still with the old pods for successes.
		is.total += max(f.expected.total-f.after.watched.total, 0)
	}
	rise := is.share() - max(was.share(), f.mix)
	usualDrift := drift * was.share() * min(1, 2*(1-was.share())) / math.Sqrt(c.after.rounds)
	worse := rise > max(tolerance(was.share()), usualDrift)
	novel := f.novelFailures(is)
	isClear := is.bad > 1 && difference(was, is) > c.threshold
	lostStatus := c.before.recent.get(f.id).statusMissingIn(c.after.all.get(f.id))
	switch {
	case was.total == 0:
		out.text = fmt.Sprintf("%s: nothing counted before, %s unsuccessful after", f.id, f.after.all)
		out.pending = is.total < enoughRequests && c.after.rounds < patientRounds
		if !worse {
			out.result = Passed
		}
	case worse && isClear && f.beganWithSwitch(is) && !f.hasPaused():
		out.result = Failed
		out.pending = false
	case worse && difference(was, is) > someEvidence:
		out.text += "; it is not clear whether the switch is the cause"
	case lostStatus != 0 && c.isComplete(f.id) && f.after.all.good() > 0:
		out.doubtDenials("status %d occurred shortly before the switch, but in none of %.0f responses after",
			lostStatus, f.after.all.total)
	case f.lostDenials():
		out.doubtDenials("%s denied before, %s after", was.denials(), f.after.all.denials())
	case c.lostGRPCDenials(f.id):
		out.doubtDenials("Envoy seems to have denied some of its gRPC calls, but none was denied after")
	case novel.bad > 2 && difference(count{total: f.before.all.total}, novel) > someEvidence:
		out.text += fmt.Sprintf("; %.0f failed in a way that none did before", novel.bad)
	default:
		out.result = Passed
		// This is the standard error that the share would have after targetLoss.
		lossy := min(was.share()+targetLoss, 1)
		spread := math.Sqrt(lossy * (1 - lossy) / is.total)
		busy := is.total >= enoughRequests*c.after.rounds
		mayHideLoss := busy && is.bad > 0 && rise+5*spread > targetLoss
		needsMoreRequests := is.total < enoughRequests || novel.bad > 0
		out.pending = worse || mayHideLoss || (needsMoreRequests && c.after.rounds < patientRounds)
	}
	return out
}
