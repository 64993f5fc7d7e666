package manifest

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
)

// Prometheus connects to the addresses of pods, even if it finds them through a Service.
// This file finds the settings that make it do so.

const annotationScrape = "prometheus.io/scrape"

// A monitor is a PodMonitor or a ServiceMonitor of the Prometheus Operator.
type monitor struct {
	istio.Object
	selector   labels
	namespaces []string // nil for all
}

func (m *monitor) selects(kind, namespace string, own labels) bool {
	isInScope := m.namespaces == nil || slices.Contains(m.namespaces, namespace)
	return m.Kind == kind && isInScope && mesh.Selects(m.selector, own)
}

func (r *manifestReader) recordMonitor(o istio.Object, spec *documentNode) {
	m := monitor{Object: o, selector: stringMap(spec.valueAtPath("selector.matchLabels"))}
	// A monitor without labels usually picks its targets by relabeling, as Istio's does.
	if len(m.selector) == 0 {
		return
	}
	anyNamespace := spec.valueAtPath("namespaceSelector.any")
	if anyNamespace == nil || anyNamespace.scalarText != "true" {
		m.namespaces = stringList(spec.valueAtPath("namespaceSelector.matchNames"))
		if len(m.namespaces) == 0 {
			m.namespaces = []string{o.Namespace}
		}
	}
	r.set.resources.monitors = append(r.set.resources.monitors, m)
}

// A scrapeHints value holds the metadata by which Prometheus discovers a Service.
type scrapeHints struct {
	labels      labels
	isAnnotated bool
}

func (r *manifestReader) recordScrapeHints(service istio.Object, metadata *documentNode) {
	if r.set.resources.scrapeHints == nil {
		r.set.resources.scrapeHints = map[istio.Object]scrapeHints{}
	}
	r.set.resources.scrapeHints[service] = scrapeHints{
		labels:      stringMap(metadata.memberValue("labels")),
		isAnnotated: metadata.memberValue("annotations").stringField(annotationScrape) == "true",
	}
}

// ScrapedBy describes an annotation or a monitor that makes Prometheus scrape one of pods,
// or the pods of one of services. It returns "" if there is none.
func (s *Set) ScrapedBy(services []*istio.Service, pods []*istio.Workload) string {
	for _, w := range pods {
		if s.PodTemplate(w).Annotations[annotationScrape] == "true" {
			return "the annotation " + annotationScrape
		}
		if name := s.monitorOf("PodMonitor", w.Namespace, w.Labels); name != "" {
			return name
		}
	}
	for _, service := range services {
		hints := s.resources.scrapeHints[service.Object]
		if hints.isAnnotated {
			return "the annotation " + annotationScrape
		}
		if name := s.monitorOf("ServiceMonitor", service.Namespace, hints.labels); name != "" {
			return name
		}
	}
	return ""
}

// monitorOf returns the name of a monitor of the given kind that selects an object, or "".
func (s *Set) monitorOf(kind, namespace string, own labels) string {
	for _, m := range s.resources.monitors {
		if m.selects(kind, namespace, own) {
			return ObjectName(m.Object)
		}
	}
	return ""
}
