// A program that competes for a Kubernetes Lease with the default timeouts of its library:
//
//	candidate client-go|controller-runtime NAMESPACE LEASE
//
// After SIGUSR1, the program allocates memory until the kernel kills it.
package main

import (
	"bytes"
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/manager/signals"
)

func main() {
	library, namespace, lease := os.Args[1], os.Args[2], os.Args[3]
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	go exhaustMemory()
	ended := signals.SetupSignalHandler()
	if library == "client-go" {
		byClientGo(ended, config, namespace, lease)
	} else if err := byControllerRuntime(ended, config, namespace, lease); err != nil {
		log.Fatal(err)
	}
}

func byClientGo(ended context.Context, config *rest.Config, namespace, lease string) {
	leaderelection.RunOrDie(ended, leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Namespace: namespace, Name: lease},
			Client:     coordination.NewForConfigOrDie(config),
			LockConfig: resourcelock.ResourceLockConfig{Identity: os.Getenv("HOSTNAME") + "_" + string(uuid.NewUUID())},
		},
		LeaseDuration: 15 * time.Second,
		RenewDeadline: 10 * time.Second,
		RetryPeriod:   2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) {},
			OnStoppedLeading: func() {},
		},
	})
}

func byControllerRuntime(ended context.Context, config *rest.Config, namespace, lease string) error {
	options := manager.Options{LeaderElection: true, LeaderElectionNamespace: namespace, LeaderElectionID: lease}
	operator, err := manager.New(config, options)
	if err != nil {
		return err
	}
	return operator.Start(ended)
}

func exhaustMemory() {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGUSR1)
	<-asked
	for kept := [][]byte{}; ; {
		kept = append(kept, bytes.Repeat([]byte{1}, 1<<20))
	}
}
