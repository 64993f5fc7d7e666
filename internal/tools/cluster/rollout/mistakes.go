package rollout

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/gatewayroute"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// This file words each mistake in the configuration once, however many replicas,
// Services and ports report it.

// identifyRoutes names the route of each mistake that the replicas report.
func identifyRoutes(ctx context.Context, k kubectl.Command, proxies []*proxyStatus) {
	finder := gatewayroute.Finder{Kubectl: k}
	for _, p := range proxies {
		for _, problem := range p.problems() {
			for i := range problem.Mistakes {
				finder.Identify(ctx, &problem.Mistakes[i], problem.Services)
			}
		}
	}
}

// A mistakeReport is one mistake, with its effects at all replicas.
type mistakeReport struct {
	summary, action string
	effects         []*mistakeEffect
	// problems lists the problems that contain the mistake.
	problems []*problems.Problem
}

// A mistakeEffect is what clients get. A new pod fails the requests that an older
// one holds, so a mistake can have several.
type mistakeEffect struct {
	text           string
	services, pods []string
}

// A mistakeList collects the mistakes that replicas report.
type mistakeList []*mistakeReport

// add records a problem with the configuration of the named pod.
func (l *mistakeList) add(pod string, problem *problems.Problem) {
	if len(problem.Mistakes) == 0 {
		l.addUnexplained(problem)
	}
	for _, m := range problem.Mistakes {
		report := l.findOrAdd(m.Summary(), m.Action, problem)
		i := slices.IndexFunc(report.effects, func(e *mistakeEffect) bool { return e.text == m.Effect })
		if i < 0 {
			i = len(report.effects)
			report.effects = append(report.effects, &mistakeEffect{text: m.Effect})
		}
		effect := report.effects[i]
		effect.services = append(effect.services, problem.Services...)
		addOnce(&effect.pods, "%s", pod)
	}
}

// addUnexplained records a problem that has no [problems.Problem.Mistakes].
func (l *mistakeList) addUnexplained(problem *problems.Problem) {
	hint := cmp.Or(problem.Hint, "Check the waypoint's log.")
	if problem.Kind == problems.ConfigStale {
		l.findOrAdd("a configuration update was not applied: "+describeProblem(problem),
			"Fix this before a pod restarts, because a new pod lacks the earlier configuration. "+hint, problem)
	} else {
		l.findOrAdd("rejected configuration fails closed: "+describeProblem(problem), hint, problem)
	}
}

func (l *mistakeList) findOrAdd(summary, action string, problem *problems.Problem) *mistakeReport {
	i := slices.IndexFunc(*l, func(r *mistakeReport) bool { return r.summary == summary })
	if i < 0 {
		i = len(*l)
		*l = append(*l, &mistakeReport{summary: summary, action: action})
	}
	report := (*l)[i]
	report.problems = append(report.problems, problem)
	return report
}

// message returns the mistake and its effects. It names the pods of an effect unless
// all of the given number of replicas have it.
func (r *mistakeReport) message(replicas int) string {
	if len(r.effects) == 0 {
		return r.summary
	}
	sentences := []string{r.summary}
	for _, e := range r.effects {
		var scope []string
		if services := slices.Compact(slices.Sorted(slices.Values(e.services))); len(services) > 0 {
			scope = append(scope, "for "+abbreviateNames(services))
		}
		if len(e.pods) < replicas {
			scope = append(scope, "at "+abbreviateNames(e.pods))
		}
		if len(scope) == 0 {
			sentences = append(sentences, e.text)
		} else {
			sentences = append(sentences, e.text+" ("+strings.Join(scope, " ")+")")
		}
	}
	return strings.Join(sentences, ". ")
}
