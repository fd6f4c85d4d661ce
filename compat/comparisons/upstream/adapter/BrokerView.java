package upstream;

import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import kafka.server.SharedServer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.token.delegation.DelegationToken;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.security.CredentialProvider;

/** Replaces kafka.server.BrokerServer. */
public final class BrokerView extends ServerView {
  private volatile BrokerState state = BrokerState.NOT_RUNNING;

  private BrokerView(SharedServer shared) {
    super(shared);
  }

  /** Called by the constructor that {@link Patcher} generates. */
  public static InvocationHandler handler(SharedServer shared) {
    return StandIn.handler(new BrokerView(shared));
  }

  public void startup() {
    state = BrokerState.STARTING;
    node.startBroker();
    state = BrokerState.RUNNING;
  }

  public void shutdown() {
    // A stopped Java broker also keeps this state.
    state = BrokerState.SHUTTING_DOWN;
    node.stopBroker();
  }

  public void shutdown(Duration timeout) {
    shutdown();
  }

  public boolean isShutdown() {
    return state == BrokerState.NOT_RUNNING || state == BrokerState.SHUTTING_DOWN;
  }

  public BrokerState brokerState() {
    return state == BrokerState.RUNNING && !node.isAlive() ? BrokerState.SHUTTING_DOWN : state;
  }

  public int boundPort(ListenerName listener) {
    return node.listeners.port(listener.value());
  }

  public View replicaManager() {
    return new ReplicaManagerView(this);
  }

  public LogManagerView logManager() {
    return new LogManagerView(this);
  }

  /** A Java broker creates its socket server in its startup. */
  @Override
  public View socketServer() {
    return state == BrokerState.NOT_RUNNING ? null : super.socketServer();
  }

  public Optional<View> remoteLogManagerOpt() {
    return node.objectStore.map(store ->
        new View() {
          public Object storageManager() {
            return store.plugin();
          }
        });
  }

  public View logDirFailureChannel() {
    return new View() {
      public void maybeAddOfflineLogDir(String dir, String message, IOException cause)
          throws IOException {
        logManager().fail(dir);
      }

      public boolean hasOfflineLogDir(String dir) {
        return !logManager().isLogDirOnline(dir);
      }
    };
  }

  public View lifecycleManager() {
    return new View() {
      public long brokerEpoch() {
        return node.metadata.image().cluster().broker(node.id).epoch();
      }
    };
  }

  public View dataPlaneRequestProcessor() {
    return new View() {
      public int brokerId() {
        return node.id;
      }

      public Object metadataCache() {
        return BrokerView.this.metadataCache();
      }

      public Object authorizerPlugin() {
        return BrokerView.this.authorizerPlugin();
      }

      public View quotas() {
        return quotaManagers();
      }

      public boolean isConsumerGroupProtocolEnabled() {
        return node.config.getList("group.coordinator.rebalance.protocols").contains("consumer")
            && node.metadata
                    .image()
                    .features()
                    .finalizedVersions()
                    .getOrDefault("group.version", (short) 0)
                > 0;
      }
    };
  }

  /**
   * Tests create the topics of this and the next two coordinators themselves, with these configs.
   */
  public View groupCoordinator() {
    return new View() {
      public Map<String, String> groupMetadataTopicConfigs() {
        return Map.of(
            "cleanup.policy",
            "compact",
            "compression.type",
            "producer",
            "segment.bytes",
            setting("offsets.topic.segment.bytes"));
      }

      public int partitionFor(String group) {
        return Utils.abs(group.hashCode()) % node.config.getInt("offsets.topic.num.partitions");
      }

      public Optional<GroupConfig> groupConfig(String group) {
        return Optional.of(node.metadata.config(ConfigResource.Type.GROUP, group))
            .filter(configs -> !configs.isEmpty())
            .map(GroupConfig::new);
      }
    };
  }

  public View transactionCoordinator() {
    return new View() {
      public Map<String, String> transactionStateTopicConfigs() {
        return Map.of(
            "cleanup.policy",
            "compact",
            "compression.type",
            "uncompressed",
            "unclean.leader.election.enable",
            "false",
            "min.insync.replicas",
            setting("transaction.state.log.min.isr"));
      }
    };
  }

  public View shareCoordinator() {
    return new View() {
      public Map<String, String> shareGroupStateTopicConfigs() {
        return Map.of(
            "cleanup.policy",
            "delete",
            "compression.type",
            "producer",
            "retention.ms",
            "-1",
            "min.insync.replicas",
            setting("share.coordinator.state.topic.min.isr"));
      }
    };
  }

  public CredentialProvider credentialProvider() {
    CredentialProvider provider =
        new CredentialProvider(ScramMechanism.mechanismNames(), tokenCache());
    node.metadata
        .image()
        .scram()
        .mechanisms()
        .forEach((mechanism, users) ->
            users.forEach(
                (user, data) -> provider.updateCredential(mechanism, user, data.toCredential())));
    return provider;
  }

  public DelegationTokenCache tokenCache() {
    DelegationTokenCache cache = new DelegationTokenCache(ScramMechanism.mechanismNames());
    node.metadata
        .image()
        .delegationTokens()
        .tokens()
        .forEach((id, data) ->
            cache.updateCache(
                new DelegationToken(data.tokenInformation(), Utils.utf8(id)), Map.of()));
    return cache;
  }

  private String setting(String key) {
    return node.config.values().get(key).toString();
  }
}
