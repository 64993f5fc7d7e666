package observe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/common/model"
)

// ztunnelName stands for all ztunnels, because the input does not show which node
// a pod runs on.
const ztunnelName = "ztunnel"

// A scrapedProxy holds the scrapes of the pods of one Deployment.
type scrapedProxy struct {
	scraped stepSet // any pod
	// pods and failing hold, by pod, the steps with a sample and those in which
	// every scrape failed.
	pods, failing map[string]stepSet
	// versions holds the steps in which a pod evaluated dry-run policies.
	versions map[policyTarget]map[podVersion]stepSet
}

// A policyTarget is one protocol of a Service, or of pod addresses if service is
// empty.
type policyTarget struct{ service, protocol string }

type podVersion struct{ pod, version string }

// clusterLabels returns the labels with which stores commonly tell clusters
// apart.
func clusterLabels() []string {
	return []string{"cluster", "cluster_name", "cluster_id", "k8s_cluster", "k8s_cluster_name", "kubernetes_cluster"}
}

// podOf returns the pod that s was scraped from, and the NAMESPACE/NAME of its
// Deployment. Both are empty if s does not say.
func podOf(s *model.SampleStream) (deployment, pod string) {
	namespace := cmp.Or(labelValue(s, "namespace"), labelValue(s, "kubernetes_namespace"))
	pod = cmp.Or(labelValue(s, "pod"), labelValue(s, "kubernetes_pod_name"))
	if namespace == "" || pod == "" {
		return "", ""
	}
	// A Deployment's pods are named NAME-HASH-SUFFIX.
	parts := strings.Split(pod, "-")
	return namespace + "/" + strings.Join(parts[:max(len(parts)-2, 1)], "-"), pod
}

func (h *CallHistory) proxy(name string) *scrapedProxy {
	if h.proxies[name] == nil {
		h.proxies[name] = &scrapedProxy{
			scraped:  make(stepSet, h.stepCount),
			pods:     map[string]stepSet{},
			failing:  map[string]stepSet{},
			versions: map[policyTarget]map[podVersion]stepSet{},
		}
	}
	return h.proxies[name]
}

func (h *CallHistory) addScrapes(s *model.SampleStream) {
	name, pod := podOf(s)
	if labelValue(s, "component") == ztunnelName {
		name = ztunnelName
	}
	p := h.proxy(name)
	h.mark(p.scraped, s, 0)
	p.pods[pod] = h.mark(p.pods[pod], s, 0)
	for _, text := range clusterLabels() {
		label := model.LabelName(text)
		if value := labelValue(s, label); value != "" {
			if h.clusters[label] == nil {
				h.clusters[label] = map[string]bool{}
			}
			h.clusters[label][value] = true
		}
	}
}

// SeveralClusters returns a message if the history mixes clusters, and otherwise "".
func (h *CallHistory) SeveralClusters() string {
	for _, label := range slices.Sorted(maps.Keys(h.clusters)) {
		if values := slices.Sorted(maps.Keys(h.clusters[label])); len(values) > 1 {
			return fmt.Sprintf("the server has metrics from %d clusters; choose one, as in --selector %q",
				len(values), string(label)+"="+values[0])
		}
	}
	return ""
}

func (h *CallHistory) addFailedScrapes(s *model.SampleStream) {
	name, pod := podOf(s)
	if strings.HasPrefix(pod, ztunnelName+"-") {
		name = ztunnelName
	}
	p := h.proxy(name)
	p.failing[pod] = h.mark(p.failing[pod], s, 0)
}

func (h *CallHistory) addPolicyVersions(s *model.SampleStream) {
	name, pod := podOf(s)
	p := h.proxy(name)
	target := policyTarget{labelValue(s, "destination_service"), labelValue(s, "request_protocol")}
	if p.versions[target] == nil {
		p.versions[target] = map[podVersion]stepSet{}
	}
	key := podVersion{pod, labelValue(s, "policy_version")}
	p.versions[target][key] = h.mark(p.versions[target][key], s, 0)
}

// unlabeledTargets returns the targets whose current dry-run series do not name their pod.
// It omits those that another scrape job reports with the labels.
func (h *CallHistory) unlabeledTargets() []policyTarget {
	unnamed := h.proxy("")
	return slices.DeleteFunc(slices.Collect(maps.Keys(unnamed.versions)), func(target policyTarget) bool {
		for _, p := range h.proxies {
			if p != unnamed && p.versions[target] != nil {
				return true
			}
		}
		return unnamed.currentVersions(target) == nil
	})
}

// twiceSince reports whether has is true for two consecutive steps of h, from the
// given one on. A single step can be a pod that starts or stops at its edge.
func (h *CallHistory) twiceSince(step int, has func(step int) bool) bool {
	for i := step + 1; i < h.stepCount; i++ {
		if has(i-1) && has(i) {
			return true
		}
	}
	return false
}

// failingPods returns the pods of p whose scrapes failed from the given step on.
func (h *CallHistory) failingPods(p *scrapedProxy, step int) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.failing)), func(pod string) bool {
		return !h.twiceSince(step, func(i int) bool { return p.failing[pod][i] })
	})
}

// currentVersions returns the versions of the policies for target in the last
// step in which p was scraped.
func (p *scrapedProxy) currentVersions(target policyTarget) (all []string) {
	last := len(p.scraped) - 1
	for last > 0 && !p.scraped[last] {
		last--
	}
	for key, steps := range p.versions[target] {
		if steps.since(last) && !slices.Contains(all, key.version) {
			all = append(all, key.version)
		}
	}
	return all
}

// evaluatedSince reports whether every pod of p evaluated version, and no other
// one, in every step from the given one on.
func (h *CallHistory) evaluatedSince(p *scrapedProxy, target policyTarget, version string, step int) bool {
	evaluated := make(stepSet, h.stepCount)
	for key, steps := range p.versions[target] {
		if key.version == version {
			evaluated.add(steps)
		} else if steps.since(step) {
			return false
		}
	}
	for pod, scraped := range p.pods {
		steps := p.versions[target][podVersion{pod, version}]
		if h.twiceSince(step, func(i int) bool { return scraped[i] && (steps == nil || !steps[i]) }) {
			return false
		}
	}
	return len(h.gaps(evaluated, step)) == 0
}
