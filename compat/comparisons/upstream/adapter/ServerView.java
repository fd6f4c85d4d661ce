package upstream;

import java.net.InetAddress;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.Properties;
import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.OffsetAndEpoch;
import org.apache.kafka.snapshot.FileRawSnapshotReader;
import org.apache.kafka.snapshot.SnapshotPath;
import org.apache.kafka.snapshot.Snapshots;

/** The methods that BrokerServer and ControllerServer have in common. */
abstract class ServerView implements View {
  final Node node;
  private Properties defaultConfig = new Properties();
  private Properties nodeConfig = new Properties();
  private List<NodeMetrics.Sample> lastSamples;
  private Metrics metrics;

  ServerView(SharedServer shared) {
    node = CurrentTest.node(shared);
  }

  /** Includes the dynamic configuration in the node's metadata. */
  public synchronized KafkaConfig config() {
    var configs = node.metadata.image().configs();
    Properties defaults =
        configs.configProperties(new ConfigResource(ConfigResource.Type.BROKER, ""));
    Properties own =
        configs.configProperties(
            new ConfigResource(ConfigResource.Type.BROKER, String.valueOf(node.id)));
    if (!defaults.equals(defaultConfig)) {
      defaultConfig = defaults;
      node.config.dynamicConfig().updateDefaultConfig(defaults, false);
    }
    if (!own.equals(nodeConfig)) {
      nodeConfig = own;
      node.config.dynamicConfig().updateBrokerConfig(node.id, own, false);
    }
    return node.config;
  }

  public void awaitShutdown() {}

  public String logIdent() {
    return "";
  }

  public String clusterId() {
    return node.shared.clusterId();
  }

  public KRaftMetadataCache metadataCache() {
    return StandIn.forwarding(KRaftMetadataCache.class, node.metadata::cache);
  }

  public View quotaManagers() {
    return new QuotasView(node);
  }

  /** Threads that share a scrape also share its registry. */
  public Metrics metrics() {
    List<NodeMetrics.Sample> samples = node.metrics.scrape("kafka_server_");
    synchronized (this) {
      if (samples != lastSamples) {
        lastSamples = samples;
        metrics = MetricViews.kafkaMetrics(node, samples);
      }
      return metrics;
    }
  }

  public Optional<Plugin<Authorizer>> authorizerPlugin() {
    return Optional.of(node)
        .filter(Node::hasAuthorizer)
        .map(present ->
            Plugin.wrapInstance(
                StandIn.of(Authorizer.class, new AuthorizerView(node)),
                null,
                "authorizer.class.name"));
  }

  public View socketServer() {
    return new View() {
      public int boundPort(ListenerName listener) {
        return node.listeners.port(listener.value());
      }

      public KafkaConfig config() {
        return ServerView.this.config();
      }

      public View connectionQuotas() {
        return new QuotasView.Connections(ServerView.this);
      }

      /** All clients of a test have the same address. */
      public int connectionCount(InetAddress client) {
        return (int)
            node.metrics.value("kafka_server_socket_server_metrics_connection_count", Map.of());
      }
    };
  }

  public View sharedServer() {
    View loader =
        new View() {
          public long lastAppliedOffset() {
            return node.metadata.appliedOffset().orElse(-1);
          }
        };
    return new View() {
      public Object metaPropsEnsemble() {
        return node.shared.metaPropsEnsemble();
      }

      public KafkaConfig brokerConfig() {
        return config();
      }

      public KafkaConfig controllerConfig() {
        return config();
      }

      public View raftManager() {
        return ServerView.this.raftManager();
      }

      public View loader() {
        return node.isAlive() ? loader : null;
      }
    };
  }

  public View raftManager() {
    View log =
        new View() {
          public LogOffsetMetadata endOffset() {
            return new LogOffsetMetadata(node.metadata.logEndOffset());
          }

          public Optional<?> latestSnapshot() {
            return latestSnapshotId()
                .map(id -> FileRawSnapshotReader.open(node.metadata.logDir().toPath(), id));
          }

          public Optional<OffsetAndEpoch> latestSnapshotId() {
            return LogView.files(node.metadata.logDir(), ".*\\.checkpoint")
                .max(Comparator.naturalOrder())
                .flatMap(file -> Snapshots.parse(file.toPath()))
                .map(SnapshotPath::snapshotId);
          }
        };
    View client =
        new View() {
          public LeaderAndEpoch leaderAndEpoch() {
            int leader =
                (int) node.metrics.value("kafka_server_raftmetrics_current_leader", Map.of());
            int epoch =
                (int) node.metrics.value("kafka_server_raftmetrics_current_epoch", Map.of());
            return new LeaderAndEpoch(
                leader < 0 ? OptionalInt.empty() : OptionalInt.of(leader), epoch);
          }
        };
    return new View() {
      public View raftLog() {
        return log;
      }

      public View client() {
        return client;
      }

      public void shutdown() {
        node.stop();
      }
    };
  }
}
