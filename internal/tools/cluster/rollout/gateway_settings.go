package rollout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

// isProxySetting reports whether an annotation configures a waypoint's proxy.
// The image is not one of those, because each command chooses it.
func isProxySetting(annotation string) bool {
	return annotation != proxyImageAnnotation &&
		(strings.HasPrefix(annotation, "proxy.istio.io/") || strings.HasPrefix(annotation, "sidecar.istio.io/"))
}

// inheritedAnnotations returns the proxy settings for the named Gateway, which
// will serve the objects in moved. Its own settings take precedence over those of
// the objects' previous waypoints.
func (sn *Snapshot) inheritedAnnotations(waypoint string, moved []*kubeObject) jsonObject {
	here := waypointRef{sn.namespaceName(), waypoint}
	sources := []waypointRef{here}
	for _, o := range moved {
		sources = append(sources, sn.fallbackWaypoint(o, here))
	}
	annotations := jsonObject{}
	for _, w := range slices.Backward(sources) {
		if g, _ := sn.gateway(w); g != nil && !g.isManualGateway() {
			for name, value := range g.podSettings().PodAnnotations() {
				if isProxySetting(name) {
					annotations[name] = value
				}
			}
		}
	}
	return annotations
}

// proxySettings returns the settings of the pods of the Gateway g in sn. The keys
// are the names of gowaypoint's settings and of [envoyfilter.PinVariable], and the
// other fields and variables of the ProxyConfig in the pods' annotation.
func (sn *Snapshot) proxySettings(g *kubeObject) map[string]string {
	settings := map[string]string{}
	w, err := sn.workload(g.Metadata.Name)
	for i := 0; err == nil && i < len(w.pods); i++ {
		for _, e := range w.pods[i].Proxy().Env {
			if e.Name == envoyfilter.PinVariable {
				settings[e.Name] = e.Value
			}
		}
	}

	var config jsonObject
	// No proxy starts with an invalid value.
	_ = yaml.Unmarshal([]byte(g.podSettings().PodAnnotations()[envoyfilter.PinAnnotation]), &config)
	variables, _ := config["proxyMetadata"].(jsonObject)
	delete(config, "proxyMetadata")
	delete(config, "proxy_metadata")
	for _, fields := range []jsonObject{config, variables} {
		for name, value := range fields {
			if !strings.HasPrefix(name, waypointpod.SettingPrefix) {
				settings[name] = fmt.Sprint(value)
			}
		}
	}

	for _, pod := range sn.proxyPods(g) {
		maps.Copy(settings, pod.Settings())
	}
	return settings
}

// proxyPods returns the pods of the Gateway g with its current annotations, or else
// the pod that those describe.
func (sn *Snapshot) proxyPods(g *kubeObject) []waypointpod.Pod {
	// Without other sources, there is no error.
	annotated, _ := new(waypointpod.Sources).Render(g.podSettings().ForPods())
	var pods []waypointpod.Pod
	for i := range sn.Pods {
		if p := &sn.Pods[i]; p.Metadata.Labels[gatewayNameLabel] == g.Metadata.Name {
			var template waypointpod.Template
			_ = json.Unmarshal(p.raw, &template) // the API server has validated it
			pods = append(pods, template.Pod().Reannotated(annotated))
		}
	}
	if len(pods) == 0 {
		return []waypointpod.Pod{annotated}
	}
	return pods
}

// affectsResponses reports whether a key of [Snapshot.proxySettings] can change
// what a client or an application receives.
func affectsResponses(setting string) bool {
	switch setting {
	case proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes, "GOWAYPOINT_DYNAMIC_DNS_ALLOW",
		"gatewayTopology", "proxyHeaders", "caCertificatesPem":
		return true
	}
	return false
}

// requestsEnvoy reports whether the Gateway g runs Istio's default image of Envoy.
func (sn *Snapshot) requestsEnvoy(g *kubeObject) bool {
	if g.isManualGateway() || strings.Contains(g.Metadata.Annotations[proxyImageAnnotation], "/") {
		return false
	}
	image, _ := sn.readDefaultImage()
	return waypointpod.RunsEnvoy(image)
}

// resolveImage sets o.Image if it is to be kept, and returns the image that the
// waypoint will run, or "" for Istio's default.
func (sn *Snapshot) resolveImage(o *DedicatedWaypointOptions) (string, error) {
	image, source := sn.readDefaultImage()
	isOverridden := o.Image != "" && image != "" && !refersTo(o.Image, image)
	switch g := sn.findGateway(o.WaypointName); {
	case o.KeepImage && g != nil:
		o.Image = g.Metadata.Annotations[proxyImageAnnotation]
	case o.KeepImage && image == "":
		return "", errors.New("--image is required: " +
			`specify a gowaypoint image that the cluster can pull ("make image" builds one), or --image= for the cluster's default`)
	case isOverridden:
		return "", fmt.Errorf("--image %s would have no effect, because %s sets %s: omit the flag", o.Image, source, image)
	}
	return cmp.Or(image, o.Image), nil
}

// refersTo reports whether the reference ref names image, which may be in another
// registry, or add a digest or the default tag.
func refersTo(ref, image string) bool {
	ref = path.Base(ref)
	image = path.Base(image)
	withoutDigest, _, _ := strings.Cut(image, "@")
	return ref == image || ref == withoutDigest || ref+":latest" == withoutDigest
}

// podLabels returns the labels by which a selector can match the pods of the
// Gateway o.
func (o *kubeObject) podLabels() map[string]string {
	labels := stringsAt(o.Spec.Infrastructure, "labels")
	if len(labels) == 0 {
		maps.Copy(labels, o.Metadata.Labels)
	}
	labels[gatewayNameLabel] = o.Metadata.Name
	labels["service.istio.io/canonical-name"] = o.Metadata.Name
	labels["gateway.istio.io/managed"] = "istio.io-mesh-controller"
	labels["gateway.networking.k8s.io/gateway-class-name"] = waypointClass
	return labels
}

// applyGatewayStep returns the step that creates the waypoint's Gateway or
// updates the existing one. annotations are for its pods.
func (sn *Snapshot) applyGatewayStep(
	o *DedicatedWaypointOptions, services []*kubeObject, annotations jsonObject,
) (KubectlStep, error) {
	w := waypointRef{sn.namespaceName(), o.WaypointName}
	existing := sn.findGateway(w.name)
	labels := jsonObject{waypointForLabel: o.TrafficType}
	if revision := sn.istiodRevision(o, services); revision != "" {
		labels[revisionLabel] = revision
	} else if existing != nil {
		removeIfSet(labels, existing.Metadata.Labels, revisionLabel)
	}
	meta := jsonObject{"name": o.WaypointName, "namespace": sn.namespaceName(), "labels": labels}
	spec := jsonObject{
		"gatewayClassName": waypointClass,
		"listeners":        []jsonObject{{"name": "mesh", "port": hbonePort, "protocol": "HBONE"}},
	}
	if existing != nil {
		maps.Copy(spec, pick(existing.decode()["spec"], "listeners", "infrastructure"))
	}
	if lookupPath(spec, "infrastructure", "annotations") != nil { // the pods then get no others
		spec = mergePatch(spec, jsonObject{"infrastructure": jsonObject{"annotations": annotations}})
		annotations = jsonObject{}
	}
	if o.Image != "" {
		annotations[proxyImageAnnotation] = o.Image
	} else if existing != nil {
		removeIfSet(annotations, existing.Metadata.Annotations, proxyImageAnnotation)
	}
	accounts := sn.accountsOf(w)
	addOnce(&accounts, "%s", o.ServiceAccount)
	annotations[accountsAnnotation] = strings.Join(accounts, ",")
	meta["annotations"] = annotations
	// The parameters hold settings that the pods may need in order to start.
	for _, s := range services {
		if g := sn.findGateway(sn.fallbackWaypoint(s, w).name); g != nil {
			ref := lookupPath(g.Spec.Infrastructure, "parametersRef")
			if ref != nil && lookupPath(spec, "infrastructure", "parametersRef") == nil {
				spec = mergePatch(spec, jsonObject{"infrastructure": jsonObject{"parametersRef": ref}})
			}
		}
	}
	if existing != nil {
		// "kubectl apply" would remove the other fields of the user's own manifest.
		return patchStep(existing, jsonObject{"metadata": meta, "spec": spec}), nil
	}
	if slices.ContainsFunc(services, (*kubeObject).isManagedByHelm) {
		annotations[helmPolicyAnnotation] = "keep" // Helm 3 does not add it when it adopts the Gateway
	}
	manifest := jsonObject{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": meta, "spec": spec}
	b, err := yaml.Marshal(manifest)
	return KubectlStep{
		Args:          []string{"apply", "-f", "-"},
		StdinManifest: string(b),
		patch:         &objectPatch{"Gateway", sn.namespaceName(), o.WaypointName, manifest},
	}, err
}

// istiodRevision returns the value of the istio.io/rev label for the new
// waypoint's Gateway, or "" if no label is needed.
//
// The value is o.IstiodRevision if that is set. An existing Gateway keeps its
// own, unless it was made for this account alone and is unused. Otherwise the
// value is copied from the Gateway that the Services currently use, because that
// Gateway's istiod would ignore a Gateway without the label. A revision label on
// the namespace need not be copied, because it applies to all of its Gateways.
// Without either, the value comes from another Gateway or the installation.
func (sn *Snapshot) istiodRevision(o *DedicatedWaypointOptions, services []*kubeObject) string {
	if o.IstiodRevision != "" {
		return o.IstiodRevision
	}
	w := waypointRef{sn.namespaceName(), o.WaypointName}
	if g := sn.findGateway(w.name); g != nil {
		m := sn.membersOf(w, o.ServiceAccount)
		isOwn := g.Metadata.Annotations[accountsAnnotation] == o.ServiceAccount
		if !isOwn || m.percent > 0 || len(m.labeled) > 0 {
			return g.Metadata.Labels[revisionLabel]
		}
	}
	for _, s := range services {
		if r := sn.effectiveWaypoint(s); r.namespace == sn.namespaceName() {
			if g := sn.findGateway(r.name); g != nil && g.Metadata.Labels[revisionLabel] != "" {
				return g.Metadata.Labels[revisionLabel]
			}
		}
	}
	if sn.Namespace.Metadata.Labels[revisionLabel] != "" {
		return ""
	}
	for i := range sn.gateways {
		if revision := sn.gateways[i].Metadata.Labels[revisionLabel]; revision != "" {
			return revision
		}
	}
	if sn.istio.NeedsLabel {
		return sn.istio.Revision
	}
	return ""
}
