package identity

import (
	"crypto/x509"
	"errors"
	"os"
)

// RootReplaced reports whether the mesh has a new root certificate that did not
// sign the workload certificate, as after Istio is reinstalled. It reads the root
// that istiod mounts into the pod, and returns false if that root did not sign the
// certificate to begin with.
//
// The result is only for diagnosis. Renewing early would cut off the ztunnels that
// still trust only the old root.
func (s *SecretStore) RootReplaced() bool {
	if !s.matchedMountedRoot.Load() {
		return false
	}
	_, isUnknown := errors.AsType[x509.UnknownAuthorityError](s.verifyWithMountedRoot())
	return isUnknown
}

// verifyWithMountedRoot verifies the workload certificate against the current
// content of the mounted root's file.
func (s *SecretStore) verifyWithMountedRoot() error {
	secret := s.Status(WorkloadSecret)
	if len(secret.Chain) == 0 {
		return errNoCertificates
	}
	pem, err := os.ReadFile(resolvePath(s.rootDir, istiodRootFile))
	if err != nil {
		return err
	}
	roots, _, err := parseRoots(pem)
	if err != nil {
		return err
	}
	_, err = secret.Chain[0].Verify(x509.VerifyOptions{
		Roots:         newCertPool(roots),
		Intermediates: newCertPool(secret.Chain[1:]),
		CurrentTime:   s.now(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	return err
}
