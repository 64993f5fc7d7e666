// Package waypointpod finds out which image a waypoint runs, and with which
// GOWAYPOINT_ settings. [Sources.Render] predicts the pod that istiod deploys for a
// Gateway, and [Pod.Setting] reads a pod as the proxy does.
//
// The types of Kubernetes objects hold only the fields that matter, and can be
// decoded with [encoding/json]. If the objects do not determine a value, the error
// says how to change them. That happens if the value may come from valueFrom or
// envFrom, if the waypoint's pods differ, or if two objects compete to set it and
// have no creationTimestamp.
package waypointpod

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"strings"

	"go.yaml.in/yaml/v3"
)

const (
	// ImageAnnotation sets the image. istiod reads it from a Gateway's metadata.
	ImageAnnotation = "sidecar.istio.io/proxyImage"
	// SettingPrefix starts the name of each of gowaypoint's own settings.
	SettingPrefix = "GOWAYPOINT_"

	configAnnotation = "proxy.istio.io/config"
	configVariable   = "PROXY_CONFIG"
	proxyContainer   = "istio-proxy"

	// openPrefix starts a stand-in for a value that the objects leave open. The rest
	// is the step that settles it. No real variable can contain this character.
	openPrefix = "\x00"
)

// A Template is a Pod, a pod template or a patch for one.
type Template struct {
	Metadata struct {
		Annotations map[string]*string // nil deletes one
	}
	Spec struct{ Containers []container }
}

type container struct {
	Name, Image string
	Env         []variable
	EnvFrom     []any `yaml:"envFrom"`
}

type variable struct {
	Name, Value string
	ValueFrom   any    `yaml:"valueFrom"`
	Directive   string `json:"$patch" yaml:"$patch"`
}

// A Pod holds what selects a waypoint's proxy and configures it. Its maps are
// never modified, so copies can share them.
type Pod struct {
	// Image is "" for Istio's default.
	Image string
	// AnnotatedImage is the value of [ImageAnnotation], which istiod copies from
	// the Gateway.
	AnnotatedImage string

	// These are the three places of a setting, in order of precedence.
	env, annotated, inConfig map[string]string
	// patchedEnv is the part of env that patches have set.
	patchedEnv map[string]string

	hasEnvFrom bool
	// annotationErr is set if the annotation with the ProxyConfig cannot be read.
	annotationErr error
}

// Pod returns the pod that t describes.
func (t *Template) Pod() Pod { return Pod{}.patched(t) }

// patched returns p with t as a strategic merge patch.
func (p Pod) patched(t *Template) Pod {
	if image, ok := t.Metadata.Annotations[ImageAnnotation]; ok {
		p.AnnotatedImage = valueOf(image)
	}
	if config, ok := t.Metadata.Annotations[configAnnotation]; ok {
		p.annotated, p.annotationErr = settingsInConfig(valueOf(config))
	}

	p.env = settingsIn(p.env) // a copy
	p.patchedEnv = settingsIn(p.patchedEnv)
	for _, c := range t.Spec.Containers {
		if c.Name != proxyContainer {
			continue
		}
		p.Image = cmp.Or(c.Image, p.Image)
		p.hasEnvFrom = p.hasEnvFrom || len(c.EnvFrom) > 0
		for _, v := range c.Env {
			switch {
			case v.Name == configVariable:
				p.inConfig, _ = settingsInConfig(v.Value) // istiod generates it
			case v.Directive == "delete":
				delete(p.env, v.Name)
				delete(p.patchedEnv, v.Name)
			case !strings.HasPrefix(v.Name, SettingPrefix):
			case v.ValueFrom != nil:
				p.patchedEnv[v.Name] = openPrefix + stepToInline(v.Name)
			default:
				p.patchedEnv[v.Name] = v.Value
			}
		}
	}
	maps.Copy(p.env, p.patchedEnv)
	return p
}

// stepToInline returns the advice for a variable whose value is in another object.
func stepToInline(name string) string {
	return "give " + name + " a value in the env of the waypoint's container, even an empty one, " +
		"because valueFrom and envFrom are not read"
}

func valueOf(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// settingsInConfig returns the settings in text, a ProxyConfig in YAML or JSON.
func settingsInConfig(text string) (map[string]string, error) {
	if !strings.Contains(text, SettingPrefix) {
		return nil, nil
	}
	var config struct {
		ByJSONName  map[string]string `yaml:"proxyMetadata"`
		ByProtoName map[string]string `yaml:"proxy_metadata"`
	}
	// The parser's message is left out, because it may quote a credential.
	if yaml.Unmarshal([]byte(text), &config) != nil {
		return nil, fmt.Errorf("correct the waypoint's annotation %s, which is not valid YAML or repeats a key", configAnnotation)
	}
	return settingsIn(config.ByProtoName, config.ByJSONName), nil
}

// settingsIn returns the settings among the given variables. Later maps take
// precedence.
func settingsIn(variables ...map[string]string) map[string]string {
	settings := map[string]string{}
	for _, m := range variables {
		for name, value := range m {
			if strings.HasPrefix(name, SettingPrefix) {
				settings[name] = value
			}
		}
	}
	return settings
}

// Setting returns the value that the proxy in p uses for a GOWAYPOINT_ setting,
// or "" if it is not set. It returns an error if the value may come from a
// Secret or another object that the pod refers to, from an invalid annotation, or
// from either of two ProxyConfigs.
func (p Pod) Setting(name string) (string, error) {
	value, isInEnv := p.env[name]
	if step, isOpen := strings.CutPrefix(value, openPrefix); isOpen {
		return "", errors.New(step)
	}
	if p.hasEnvFrom && !isInEnv {
		return "", errors.New(stepToInline(name))
	}
	if value == "" && p.annotationErr != nil {
		return "", p.annotationErr
	}
	return p.Settings()[name], nil
}

// Settings returns all the settings to which p itself gives a value. The value is
// "" if the objects leave it open, as with valueFrom.
func (p Pod) Settings() map[string]string {
	// An empty value in the annotation overrides the ProxyConfig, but an empty variable
	// overrides nothing.
	all := map[string]string{}
	for _, place := range []map[string]string{settingsIn(p.inConfig, p.annotated), p.env} {
		for name, value := range place {
			if strings.HasPrefix(value, openPrefix) {
				all[name] = ""
			} else if value != "" {
				all[name] = value
			}
		}
	}
	return all
}

// Reannotated returns p, a running pod, after istiod has copied the current
// annotations of its Gateway. rendered is the result of [Sources.Render].
func (p Pod) Reannotated(rendered Pod) Pod {
	if p.AnnotatedImage != rendered.AnnotatedImage {
		p.Image = rendered.Image
	}
	if len(rendered.annotated) > 0 || rendered.annotationErr != nil {
		p.annotated, p.annotationErr = rendered.annotated, rendered.annotationErr
	}
	return p
}

// Completed returns p, a pod that may be older than the sources of rendered, with
// the variables that istiod will add. A variable that p has may come from a source
// that is not known, so only a patch overrides it.
func (p Pod) Completed(rendered Pod) Pod {
	p.env = settingsIn(rendered.env, p.env, rendered.patchedEnv)
	return p
}

// Updated returns p, a running pod, with the differences between before and after,
// which are results of [Sources.Render]. Unlike after, it keeps whatever the
// sources do not explain, such as the image that a webhook has set.
func (p Pod) Updated(before, after Pod) Pod {
	if before.Image != after.Image {
		p.Image = after.Image
	}
	p.env = withChanges(p.env, before.env, after.env)
	p.inConfig = withChanges(p.inConfig, before.inConfig, after.inConfig)
	p.annotated = withChanges(p.annotated, before.annotated, after.annotated)
	p.hasEnvFrom = p.hasEnvFrom || after.hasEnvFrom
	p.annotationErr = cmp.Or(after.annotationErr, p.annotationErr)
	return p
}

func withChanges(current, before, after map[string]string) map[string]string {
	updated := settingsIn(current)
	for name := range before {
		if _, isKept := after[name]; !isKept {
			delete(updated, name)
		}
	}
	for name, value := range after {
		if old, wasSet := before[name]; !wasSet || old != value {
			updated[name] = value
		}
	}
	return updated
}

// RunsGowaypoint reports whether the name of image shows it to be gowaypoint's.
func RunsGowaypoint(image string) bool {
	return strings.Contains(image, "gowaypoint") && !RunsEnvoy(image)
}

// RunsEnvoy reports whether image is "", for Istio's default, or its name shows
// it to be Envoy's. OpenShift calls that image istio-proxyv2-rhel9.
func RunsEnvoy(image string) bool {
	name, _, _ := strings.Cut(path.Base(image), ":")
	hasEnvoyName := strings.Contains(name, "proxyv2") || strings.HasPrefix(name, "envoy")
	return image == "" || (hasEnvoyName && !strings.Contains(name, "gowaypoint"))
}
