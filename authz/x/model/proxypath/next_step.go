package proxypath

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A choice is a command-line flag that settles something that the input leaves
// open, together with its effect on the options.
type choice struct {
	flag  string
	apply func(*Options)
}

// NextStep returns one instruction that makes an indefinite decision definite. o
// holds the options that led to a, and evaluate repeats the evaluation with other
// options. Flags are suggested only after they have been tried.
func (a *AuthzResultsByPath) NextStep(
	set *manifest.Set, o Options, evaluate func(Options) (*AuthzResultsByPath, error),
) string {
	for _, u := range a.DecidingUnknowns() {
		if step := u.Remedy(a.Destination.Namespace); step != "" {
			return step
		}
	}
	s := stepFinder{set: set, evaluate: evaluate}
	switch all := s.settle(o, a); len(all) {
	case 0:
		if labels, flags := s.settleByPodLabel(o, a); flags != nil {
			return "the input does not show the pods of " + manifest.ObjectName(a.Destination) +
				"; to get a definite result for calls to the pods with " + labels + ", pass " +
				strings.Join(flags, ", or ")
		}
		return a.describeMissingInput(set, o)
	case 1:
		return "to see what the policies alone decide, pass " + all[0]
	default:
		return "to get a definite result, pass whichever applies: " + strings.Join(all, ", or ")
	}
}

// describeMissingInput returns the next step for a decision that no flags settle.
func (a *AuthzResultsByPath) describeMissingInput(set *manifest.Set, o Options) string {
	mentions := func(text string) bool {
		return slices.ContainsFunc(a.Paths, func(w ProxySequence) bool {
			return strings.Contains(w.AppliesWhenText, text)
		})
	}
	to := a.Destination
	var missing []string
	for _, namespace := range slices.Compact([]string{to.Namespace, podOf(o.ClientIdentity).Namespace}) {
		_, known := set.NamespaceWaypoint(namespace)
		mayBeLabeled := set.MayBeLabeled(namespace) || set.MayBeLabeledToo(namespace)
		if mayBeLabeled || (!known && (namespace == to.Namespace || set.Workloads(namespace) != nil)) {
			missing = append(missing, "Namespace "+namespace+" with the labels that it has in the cluster")
		}
	}
	for _, w := range a.waypoints {
		namespace, name, ok := strings.Cut(w, "/")
		if ok && set.GatewayByName(namespace, name) == nil && mentions("the Gateway "+w) {
			missing = append(missing, "Gateway "+w)
		}
	}
	if to.Kind != "Workload" && !set.Defines(to) {
		missing = append(missing, to.String())
	}
	if mentions(podLabelsConditionPrefix) {
		missing = append(missing, "the workload that receives the request")
	}
	switch {
	case !a.VariesOnlyByPod && missing != nil:
		return "to get a definite result, add to the input: " + strings.Join(missing, "; ")
	case a.DestinationPort == 0 && (mentions(sidecarBypassConditionText) || mentions(mtlsModeConditionPrefix)):
		return "to get a definite result, pass the port with --port"
	case mentions(mtlsModeConditionPrefix):
		return "to get a definite result, keep only one PeerAuthentication for these pods, and set its mtls.mode"
	case !a.VariesOnlyByPod:
		return "to get a definite result, pass only the manifests that are applied together"
	}
	return "each outcome occurs for some requests; to get one, give those pods the same policies and data plane mode"
}

// A stepFinder searches for the flags that make a decision definite.
type stepFinder struct {
	set      *manifest.Set
	evaluate func(Options) (*AuthzResultsByPath, error)
}

// settle returns alternative lists of flags, each of which makes the decision a
// definite, and which together cover all cases. It returns nil if there are none.
// It prefers a single flag.
func (s *stepFinder) settle(o Options, a *AuthzResultsByPath) []string {
	questions := s.openQuestions(o, a)
	for _, question := range questions {
		if all := s.answer(o, question, false); all != nil {
			return all
		}
	}
	if len(questions) == 0 {
		return nil
	}
	return s.answer(o, questions[0], true)
}

// settleByPodLabel is like settle for a Service that is not in the input. The
// flags replace it with the pods that a policy selects by the Service's name.
func (s *stepFinder) settleByPodLabel(o Options, a *AuthzResultsByPath) (labels string, all []string) {
	to := a.Destination
	// Calls to pods do not pass through a Service's waypoint.
	if to.Kind != "Service" || s.set.Defines(to) || a.waypoints != nil ||
		slices.ContainsFunc(a.Paths, func(p ProxySequence) bool {
			return len(p.Proxies) > 0 && p.Proxies[0].Enforcer == istio.ByWaypoint
		}) {
		return "", nil
	}
	for _, p := range s.set.PoliciesWithWorkloadSelector(to.Namespace) {
		selector := p.Spec.GetSelector().GetMatchLabels()
		if !slices.Contains(slices.Collect(maps.Values(selector)), to.Name) {
			continue
		}
		labels = formatLabels(selector)
		target := "Pod/" + to.Namespace + "/" + labels
		pods := choice{"--for " + query.ShellQuote(target), func(o *Options) { o.TargetName = target }}
		return labels, s.answer(o, []choice{pods}, true)
	}
	return "", nil
}

// answer returns the flags for each choice of question. If followUp is true, it
// adds further flags where one is not enough.
func (s *stepFinder) answer(o Options, question []choice, followUp bool) (all []string) {
	for _, c := range question {
		chosen := o
		c.apply(&chosen)
		a, err := s.evaluate(chosen)
		if err != nil {
			return nil
		}
		if decision, _ := a.OverallDecision(); decision != DependsOnProxyPath {
			all = append(all, c.flag)
			continue
		}
		if !followUp {
			return nil
		}
		rest := s.settle(chosen, a)
		if rest == nil {
			return nil
		}
		for _, flags := range rest {
			all = append(all, c.flag+" "+flags)
		}
	}
	return all
}

// maxChoices limits the evaluations for one question, and the length of the
// instruction.
const maxChoices = 6

// openQuestions returns the choices for each flag that o does not set yet and
// that can matter for a.
func (s *stepFinder) openQuestions(o Options, a *AuthzResultsByPath) (all [][]choice) {
	add := func(question []choice) {
		if len(question) > 0 && len(question) <= maxChoices {
			all = append(all, question)
		}
	}
	if a.modeIsOpen && o.DefaultPodMode != istio.Ambient && o.DefaultPodMode != istio.HasSidecar {
		add([]choice{
			{"--pods sidecar", func(o *Options) { o.DefaultPodMode = istio.HasSidecar }},
			{"--pods ambient", func(o *Options) { o.DefaultPodMode = istio.Ambient }},
		})
	}
	var waypoints, ports []choice
	for _, name := range slices.Backward(a.waypoints) {
		waypoints = append(waypoints, choice{"--waypoint " + query.ShellQuote(name), func(o *Options) { o.Waypoint = name }})
	}
	add(waypoints)
	if a.DestinationPort == 0 {
		for _, port := range s.portsOf(a) {
			ports = append(ports, choice{fmt.Sprint("--port ", port), func(o *Options) { o.Port = port }})
		}
		add(ports)
	}
	var names []string
	for _, u := range a.DecidingUnknowns() {
		names = append(names, manifest.ObjectName(u.Object))
	}
	if names != nil && !slices.ContainsFunc(names, func(n string) bool { return slices.Contains(o.Disregard, n) }) {
		add([]choice{{
			"--disregard " + query.ShellQuote(strings.Join(names, ",")),
			func(o *Options) { o.Disregard = slices.Concat(o.Disregard, names) },
		}})
	}
	return all
}

// portsOf returns the ports of the destination of a that the input shows.
func (s *stepFinder) portsOf(a *AuthzResultsByPath) []uint16 {
	ports := slices.Clone(a.listenerPorts)
	for _, p := range s.set.Ports(a.Destination) {
		ports = append(ports, p.Number)
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
