package conformance

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file finds the workloads that have no pods at the moment, such as a Deployment
// that is scaled to zero, a finished Job, or a CronJob between its runs. A policy
// for their pods selects nothing now, but is no mistake. The same goes for a policy that
// matches the selector of a Service. With -f, the files must have the workload.

// controllerResources lists the resources with a pod template. It omits ReplicaSets,
// because a Deployment keeps those of its earlier templates.
var controllerResources = []string{"deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"}

// A controller is an object of one of the [controllerResources].
type controller struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   object `json:"metadata"`
	Spec       struct {
		controllerSpec
		JobTemplate *struct{ Spec controllerSpec } `json:"jobTemplate,omitempty"`
	} `json:"spec"`
}

type controllerSpec struct {
	Replicas *int `json:"replicas,omitempty"`
	Template struct {
		Metadata struct {
			Labels      map[string]string `json:"labels,omitempty"`
			Annotations map[string]string `json:"annotations,omitempty"`
		} `json:"metadata"`
		Spec object `json:"spec"`
	} `json:"template"`
}

// replaceCronJob turns a CronJob into one of its Jobs. In a live Job, unlike a
// CronJob, package manifest accepts unknown fields.
func (c *controller) replaceCronJob() {
	if c.Spec.JobTemplate == nil {
		return
	}
	c.Kind = "Job"
	c.Spec.controllerSpec = c.Spec.JobTemplate.Spec
	c.Spec.JobTemplate = nil
}

// unmatchedSelectors returns the selectors of the policies in namespace that select
// no pod in set.
func unmatchedSelectors(set *manifest.Set, namespace string) (selectors []map[string]string) {
	for _, p := range policiesOf(set) {
		selector := p.Spec.GetSelector().GetMatchLabels()
		selectsPods := p.Namespace == namespace && len(manifest.TargetRefs(&p.Policy)) == 0
		if selectsPods && len(set.WorkloadsWithLabels(namespace, selector)) == 0 {
			selectors = append(selectors, selector)
		}
	}
	return selectors
}

// readIdleWorkloads returns the controllers of namespace whose pod template is
// selected by a policy that selects no pod in set. The pods of other controllers
// count only while they exist.
func (r *policyReader) readIdleWorkloads(ctx context.Context, set *manifest.Set, namespace string) (all [][]byte) {
	selectors := unmatchedSelectors(set, namespace)
	if selectors == nil {
		return nil
	}
	// The user may be permitted to list only some of the resources.
	for _, resource := range controllerResources {
		var list struct{ Items []controller }
		if err := r.Kubectl.Get(ctx, &list, resource, "-n", namespace); err != nil {
			r.unreadable.Controllers = append(r.unreadable.Controllers, resource)
			r.unreadable.ControllersErr = err
			continue
		}
		for _, c := range list.Items {
			c.replaceCronJob()
			isSelected := func(selector map[string]string) bool {
				return mesh.Selects(selector, c.Spec.Template.Metadata.Labels)
			}
			if slices.ContainsFunc(selectors, isSelected) {
				text, _ := json.Marshal(c) // decoded JSON always encodes
				all = append(all, text)
			}
		}
	}
	return all
}
