<?xml version="1.0" encoding="UTF-8"?>
<!-- The ZooKeeper and Curator that the tests and benchmarks run. .ci/fetch-zookeeper copies their jars into a directory. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>falconer</groupId>
  <artifactId>zookeeper-for-tests</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <properties>
    <zookeeper.version>3.9.6</zookeeper.version>
    <curator.version>5.9.0</curator.version>
    <log4j.version>2.26.1</log4j.version>
  </properties>

  <!-- The older releases that `.ci/long takeovers` takes over from. -->
  <profiles>
    <profile>
      <id>3.5</id>
      <properties><zookeeper.version>3.5.10</zookeeper.version></properties>
    </profile>
    <profile>
      <id>3.6</id>
      <properties><zookeeper.version>3.6.4</zookeeper.version></properties>
    </profile>
    <profile>
      <id>3.7</id>
      <properties><zookeeper.version>3.7.2</zookeeper.version></properties>
    </profile>
    <profile>
      <id>3.8</id>
      <properties><zookeeper.version>3.8.7</zookeeper.version></properties>
    </profile>
  </profiles>

  <dependencies>
    <dependency>
      <groupId>org.apache.zookeeper</groupId>
      <artifactId>zookeeper</artifactId>
      <version>${zookeeper.version}</version>
      <!-- Each release brings another logger. All of them log through Log4j 2 here, which prints only errors unless it is configured. -->
      <exclusions>
        <exclusion><groupId>ch.qos.logback</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>ch.qos.reload4j</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>log4j</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>org.slf4j</groupId><artifactId>*</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>org.apache.logging.log4j</groupId>
      <artifactId>log4j-slf4j2-impl</artifactId>
      <version>${log4j.version}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.curator</groupId>
      <artifactId>curator-recipes</artifactId>
      <version>${curator.version}</version>
    </dependency>

    <!-- ZooKeeper leaves these to its distribution, and these are the versions there. Without Jetty it has no AdminServer. -->
    <dependency>
      <groupId>commons-cli</groupId>
      <artifactId>commons-cli</artifactId>
      <version>1.5.0</version>
    </dependency>
    <dependency>
      <groupId>io.dropwizard.metrics</groupId>
      <artifactId>metrics-core</artifactId>
      <version>4.1.12.1</version>
    </dependency>
    <dependency>
      <groupId>org.xerial.snappy</groupId>
      <artifactId>snappy-java</artifactId>
      <version>1.1.10.5</version>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
</project>
