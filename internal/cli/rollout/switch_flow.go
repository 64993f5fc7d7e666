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
	name    string
	was, is record
	recent  count // see [period]
	// expected is what is.watched would be if the rates had not changed.
	expected count
	// mix is the share that a Service has if each of its clients keeps its own.
	mix float64
}

const mayBeAllowed = "requests that were denied may now be allowed"

// lostDenials reports whether requests that were denied seem to succeed now.
func (f *flow) lostDenials() bool {
	was := record{f.was.all.denials(), f.was.watched.denials()}.usual()
	is := f.is.all.denials()
	switch {
	case f.is.all.good() == 0:
		return false
	case f.was.all.good() == 0:
		return f.was.all.denied > 0
	case is.bad == 0:
		// If none is recent, they have ended, unless the client hardly called then.
		wasIdle := f.recent.total < enoughRequests && was.share()*(is.total-f.recent.total) > 1
		return f.recent.denied > 0 || was.share() >= targetLoss || wasIdle
	}
	return is.share() < was.share()*(1-drift/2) && difference(was, is) > someEvidence &&
		f.is.watched.denied <= f.expected.denied*(1-drift/2)
}

// compareOutcomes judges a flow whose requests have reached the new pods.
func (c *trafficComparison) compareOutcomes(f *flow) finding {
	was, is := f.was.usual(), f.is.all
	out := finding{name: f.name, result: Warning, pending: true}
	out.text = fmt.Sprintf("%s: %s unsuccessful before, %s after", f.name, was, is)
	if !c.complete {
		// The first connections to a new pod are not typical. To be safe, take the
		// requests that are still with the old pods for successes.
		is.total += max(f.expected.total-f.is.watched.total, 0)
	}
	rise := is.share() - max(was.share(), f.mix)
	worse := rise > max(tolerance(was.share()), drift*was.share()*min(1, 2*(1-was.share()))/math.Sqrt(c.after.rounds))
	// novel has the failures of a kind that the old pods have never counted.
	novel := count{total: is.total}
	if f.was.all.denied == 0 {
		novel.bad += is.denied
	}
	if f.was.all.bad == f.was.all.denied {
		novel.bad += is.bad - is.denied
	}
	// The totals do not show when their failures happened, so these may have begun
	// shortly before the switch.
	beganWithSwitch := novel.bad > is.bad/2 || f.was.watched.total > 5*enoughRequests ||
		(is.share() > f.was.watched.share() && difference(f.was.watched, is) > someEvidence+1)
	// A share also rises if the successful requests pause and the others go on.
	paused := f.is.watched.total < f.expected.total*(1-drift) && f.is.watched.bad < f.expected.bad*(1+drift)
	lostStatus := c.before.recent.get(f.name).statusMissingIn(c.after.all.get(f.name))
	switch {
	case was.total == 0:
		out.text = fmt.Sprintf("%s: nothing counted before, %s unsuccessful after", f.name, f.is.all)
		out.pending = is.total < enoughRequests && c.after.rounds < patientRounds
		if !worse {
			out.result = Passed
		}
	case worse && is.bad > 1 && difference(was, is) > c.threshold && beganWithSwitch && !paused:
		out.result = Failed
		out.pending = false
	case worse && difference(was, is) > someEvidence:
		out.text += "; it is not clear whether the switch is the cause"
	case lostStatus != 0 && c.isComplete(f.name) && f.is.all.good() > 0:
		out.text = fmt.Sprintf("%s: status %d occurred shortly before the switch, but in none of %.0f responses after; %s",
			f.name, lostStatus, f.is.all.total, mayBeAllowed)
	case f.lostDenials():
		out.text = fmt.Sprintf("%s: %s denied before, %s after; %s", f.name, was.denials(), f.is.all.denials(), mayBeAllowed)
	case c.lostGRPCDenials(f.name):
		out.text = f.name + ": Envoy seems to have denied some of its gRPC calls, but none was denied after; " + mayBeAllowed
	case novel.bad > 2 && difference(count{total: f.was.all.total}, novel) > someEvidence:
		out.text += fmt.Sprintf("; %.0f failed in a way that none did before", novel.bad)
	default:
		out.result = Passed
		// This is the standard error that the share would have after targetLoss.
		lossy := min(was.share()+targetLoss, 1)
		spread := math.Sqrt(lossy * (1 - lossy) / is.total)
		busy := is.total >= enoughRequests*c.after.rounds
		out.pending = worse || (busy && is.bad > 0 && rise+5*spread > targetLoss) ||
			((is.total < enoughRequests || novel.bad > 0) && c.after.rounds < patientRounds)
	}
	return out
}
