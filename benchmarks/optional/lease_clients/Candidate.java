import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderCallbacks;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderElectionConfigBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import io.kubernetes.client.extended.leaderelection.LeaderElectionConfig;
import io.kubernetes.client.extended.leaderelection.LeaderElector;
import io.kubernetes.client.util.ClientBuilder;
import java.io.IOException;
import java.time.Duration;
import java.util.UUID;

/** Competes for a Kubernetes Lease with client-go's default timeouts: Candidate fabric8|java NAMESPACE LEASE. */
public class Candidate {
    static final Duration LEASE = Duration.ofSeconds(15), DEADLINE = Duration.ofSeconds(10), RETRY = Duration.ofSeconds(2);
    static final String IDENTITY = System.getenv("HOSTNAME") + "_" + UUID.randomUUID();

    public static void main(String[] arguments) throws IOException {
        if (arguments[0].equals("fabric8")) {
            byFabric8(arguments[1], arguments[2]);
        } else {
            byOfficialClient(arguments[1], arguments[2]);
        }
        System.exit(1);
    }

    static void byFabric8(String namespace, String lease) {
        var config = new LeaderElectionConfigBuilder()
            .withName(lease)
            .withLock(new LeaseLock(namespace, lease, IDENTITY))
            .withLeaseDuration(LEASE)
            .withRenewDeadline(DEADLINE)
            .withRetryPeriod(RETRY)
            .withLeaderCallbacks(new LeaderCallbacks(() -> {}, () -> {}, holder -> {}))
            .build();
        new KubernetesClientBuilder().build().leaderElector().withConfig(config).build().run();
    }

    static void byOfficialClient(String namespace, String lease) throws IOException {
        var lock = new io.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock(
            namespace, lease, IDENTITY, ClientBuilder.cluster().build());
        new LeaderElector(new LeaderElectionConfig(lock, LEASE, DEADLINE, RETRY)).run(() -> {}, () -> {});
    }
}
