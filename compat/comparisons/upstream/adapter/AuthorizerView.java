package upstream;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.CreateAclsResponseData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsResponseData;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsResponse;
import org.apache.kafka.metadata.authorizer.StandardAcl;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.AuthorizableRequestContext;

/** Reads ACLs from the metadata of a node, and changes them with requests of a super user. */
record AuthorizerView(Node node) implements View {
  public List<AclBinding> acls(AclBindingFilter filter) {
    return node.metadata.image().acls().acls().values().stream()
        .map(StandardAcl::toBinding)
        .filter(filter::matches)
        .toList();
  }

  public List<?> createAcls(AuthorizableRequestContext context, List<AclBinding> acls)
      throws IOException {
    var request =
        new CreateAclsRequestData()
            .setCreations(acls.stream().map(CreateAclsRequest::aclCreation).toList());
    return ((CreateAclsResponseData) change(request))
        .results().stream()
            .map(result ->
                result.errorCode() == 0
                    ? AclCreateResult.SUCCESS
                    : new AclCreateResult(Errors.forCode(result.errorCode()).exception()))
            .map(CompletableFuture::completedFuture)
            .toList();
  }

  public List<?> deleteAcls(AuthorizableRequestContext context, List<AclBindingFilter> filters)
      throws IOException {
    var request =
        new DeleteAclsRequestData()
            .setFilters(filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList());
    return ((DeleteAclsResponseData) change(request))
        .filterResults().stream()
            .map(result ->
                result.errorCode() != 0
                    ? new AclDeleteResult(Errors.forCode(result.errorCode()).exception())
                    : new AclDeleteResult(
                        result.matchingAcls().stream()
                            .map(DeleteAclsResponse::aclBinding)
                            .map(AclDeleteResult.AclBindingDeleteResult::new)
                            .toList()))
            .map(CompletableFuture::completedFuture)
            .toList();
  }

  private ApiMessage change(ApiMessage request) throws IOException {
    ApiMessage response = node.listeners.call(request, 3);
    node.metadata.awaitApplied();
    return response;
  }
}
